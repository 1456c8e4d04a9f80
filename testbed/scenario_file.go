package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// ScenarioDir is the directory of the test-bed that scenarios run on.
const ScenarioDir = "/run/causeway/scenario"

// ScenarioOptions configures [RunScenario].
type ScenarioOptions struct {
	// SameRanges as in Options.
	SameRanges bool
	// Transit and Distance are as in [Setup].
	Transit  bool
	Distance Distance
	// File is the path of the scenario; see docs/develop/testing.md#scenarios.
	File string
	// Dir is the test-bed's directory. The default is [ScenarioDir].
	Dir string
	// Soak selects the scenario's longer durations.
	Soak bool
	// Keep leaves the bed up at the end.
	Keep bool
	// Report, if set, receives progress events. Calls are serialized.
	Report func(ScenarioEvent)
}

// ReadScenario reads a file and parses it with [ParseScenario].
func ReadScenario(file string, soak bool) (*Scenario, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return ParseScenario(filepath.Base(file), text, soak)
}

// RunScenario runs a scenario on a dedicated test-bed, which it always removes
// afterwards unless o.Keep is set. A failed step yields a [*StepError].
func RunScenario(ctx context.Context, o ScenarioOptions) error {
	s, err := ReadScenario(o.File, o.Soak)
	if err != nil {
		return err
	}
	s.Setup.SameRanges = o.SameRanges
	s.Setup.Transit = o.Transit
	s.Setup.Distance = o.Distance
	options, err := s.Setup.Options()
	if err != nil {
		return err
	}
	if o.Dir == "" {
		o.Dir = ScenarioDir
	}
	if o.Report == nil {
		o.Report = func(ScenarioEvent) {}
	}
	options.Dir = o.Dir
	options.Ephemeral = !o.Keep
	var bed *Bed
	err = reported(o.Report, fmt.Sprintf("bring up %s of %d nodes", s.Setup.Clusters, s.Setup.Nodes), func() (err error) {
		bed, err = Up(ctx, options)
		return err
	})
	if err != nil {
		return err
	}
	err = s.on(ctx, bed, o.Report)
	if o.Keep {
		return err
	}
	// Clean up even if ctx has ended, as after Ctrl-C.
	return errors.Join(err, reported(o.Report, "take everything down", func() error { return bed.Down(context.WithoutCancel(ctx)) }))
}

// on puts the scenario's service on a fresh bed and runs the scenario.
func (s *Scenario) on(ctx context.Context, bed *Bed, report func(ScenarioEvent)) error {
	var w *bedWorld
	err := reported(report, fmt.Sprintf("run %s on every node", s.Setup.Service), func() (err error) {
		w, err = newBedWorld(ctx, bed, s.Setup)
		return err
	})
	if err != nil {
		return err
	}
	began := time.Now()
	if err := s.run(ctx, w, report); err != nil {
		return errors.Join(w.explain(err, began), w.close())
	}
	return w.close()
}

// explain adds the agents' recent warnings, because their logs may be removed with
// the bed.
func (w *bedWorld) explain(err error, since time.Time) error {
	for _, n := range w.nodes() {
		for _, line := range recentWarnings(w.bed.AgentLog(n.Cluster, n.Node)) {
			if loggedAt(line).Before(since) {
				continue
			}
			err = fmt.Errorf("%w\n  %v: %s", err, n, line)
		}
	}
	return err
}

// loggedAt returns the time of a line of an agent's log; the zero time if it has none.
func loggedAt(line string) time.Time {
	text, _, _ := strings.Cut(strings.TrimPrefix(line, "time="), " ")
	at, _ := time.Parse(time.RFC3339Nano, text)
	return at
}

// reported runs an operation that is not in the file, and reports it as a step.
func reported(report func(ScenarioEvent), text string, do func() error) error {
	began := time.Now()
	report(ScenarioEvent{Step: text})
	err := do()
	report(ScenarioEvent{Step: text, Done: true, Err: err, Took: time.Since(began)})
	return err
}
