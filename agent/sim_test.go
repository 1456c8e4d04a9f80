package agent

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"path/filepath"
	"runtime/debug"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/testbed/sim/history"
)

// The simulation runs the agent's control plane in fake time: three clusters of one or two nodes,
// with the real parts down to the tables. docs/develop/gossip.md#control-plane-simulation says how to use it.

var (
	simHistory = flag.String("sim.history", "", "play only the history in this file, with the agents' logs")
	simSurvey  = flag.Bool("sim.survey", false, "list each kind of violation, instead of shrinking the first")
)

// simulate plays a history in a new mesh.
func simulate(t *testing.T, disks simDisks, h history.History, verbose bool) (result history.Result, err error) {
	logf := func(string, ...any) {}
	if verbose {
		logf = func(format string, args ...any) { fmt.Printf("=== "+format+"\n", args...) }
	}

	bubble.Test(t, func(t *testing.T) {
		w := newSimWorld(t, disks, h, verbose)
		defer w.close()
		result, err = history.Play(t.Context(), w, h, logf)
	})
	return result, err
}

// setDefaultFlag sets a flag for one test, unless the command line has set it.
func setDefaultFlag(t *testing.T, name, value string) {
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == name })
	if given {
		return
	}

	setting := flag.Lookup(name).Value
	before := setting.String()
	t.Cleanup(func() { setting.Set(before) })
	if err := setting.Set(value); err != nil {
		t.Fatal(err)
	}
}

func TestSimulatedHistories(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation on one processor")
	disks := mountSimDisks(t)
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // The live heap is small, and garbage is most of the cost.
	t.Setenv("GODEBUG", "tlsmlkem=0")                 // It doubles the cost of a handshake.
	setDefaultFlag(t, "rapid.seed", "1")
	setDefaultFlag(t, "rapid.checks", "20")
	setDefaultFlag(t, "rapid.shrinktime", "3m")
	setDefaultFlag(t, "rapid.nofailfile", "true")

	var (
		total    history.Result
		played   int
		failed   = map[string]error{} // Shrinking tries many histories again.
		passed   = map[string]bool{}
		surveyed = map[string][]string{}
		shortest history.History
	)
	defer func() {
		t.Logf("%d histories: %d commands acknowledged, %d rejected; %d of %d nodes ended healthy",
			played, total.Acknowledged, total.Rejected, total.Healthy, total.Nodes)
		for _, kind := range slices.Sorted(maps.Keys(surveyed)) {
			t.Errorf("%d times %s, as in:\n%s", len(surveyed[kind]), kind, slices.MinFunc(surveyed[kind], byLength))
		}
		if shortest != nil {
			t.Errorf("%v\nTo replay it, pass a file with these steps to -sim.history:\n%s", failed[shortest.String()], shortest)
		}
	}()

	rapid.Check(t, func(rt *rapid.T) {
		h := history.Draw(rt)
		text := h.String()
		err, known := failed[text]
		if !known && !passed[text] {
			var result history.Result
			result, err = simulate(t, disks, h, false)
			played++
			total.Acknowledged += result.Acknowledged
			total.Rejected += result.Rejected
			total.Healthy += result.Healthy
			total.Nodes += result.Nodes
		}

		switch {
		case err == nil && shortest != nil:
			passed[text] = true
		case err != nil && *simSurvey:
			kind := kindOfFailure(err)
			surveyed[kind] = append(surveyed[kind], fmt.Sprintf("# %v\n%s", err, h[:history.StepsUntil(err, h)]))
		case err != nil:
			failed[text] = err
			if needed := h[:history.StepsUntil(err, h)]; shortest == nil || len(needed) <= len(shortest) {
				shortest = needed
				failed[needed.String()] = err
			}
			rt.Fatal("an invariant is broken")
		}
	})
}

func byLength(a, b string) int { return len(a) - len(b) }

func kindOfFailure(err error) string {
	if v, ok := errors.AsType[*history.Violation](err); ok {
		return fmt.Sprintf("%s: %s in %s", v.Invariant, v.Fact.Kind, v.Node.Cluster)
	}
	return "another error"
}

// Each file is a history that once broke an invariant. The test-bed replays those named replay-*.
func TestRecordedHistories(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation on one processor")
	disks := mountSimDisks(t)
	files, _ := filepath.Glob("testdata/histories/*.txt")
	if *simHistory != "" {
		files = []string{*simHistory}
	}
	if len(files) == 0 {
		t.Fatal("there are no histories")
	}

	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			h, err := history.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}

			result, err := simulate(t, disks, h.History, *simHistory != "")
			if err != nil {
				t.Fatal(err)
			}
			if got := result.Outcome(); h.Outcome != "" && got != h.Outcome {
				t.Errorf("the outcome is\n%s", got)
			}
		})
	}
}
