package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
)

// soaking takes the longer ones of the scenarios' durations; see: go tool task soak.
var soaking = os.Getenv("CAUSEWAY_SOAK") == "1"

// TestScenarios runs each file in testdata/scenarios as a subtest. Scenarios
// with the same setup share a test-bed while it stays healthy.
func TestScenarios(t *testing.T) {
	testenv.Release(t, testenv.Scenarios)
	testenv.Measures(t)
	runScenarios(t, scenarioFiles(t))
}

// The default tier's sample of the scenarios.
func TestNodeFailover(t *testing.T) {
	testenv.Default(t)
	testenv.Measures(t)
	runScenarios(t, slices.DeleteFunc(scenarioFiles(t), func(s *testbed.Scenario) bool { return s.Name != "node-kill.txt" }))
}

// Failures are detected as quickly with overlapping CIDRs.
func TestScenariosWithSameRanges(t *testing.T) {
	testenv.Release(t, testenv.Scenarios)
	testenv.Measures(t)
	files := slices.DeleteFunc(scenarioFiles(t), func(s *testbed.Scenario) bool {
		return !slices.Contains([]string{"node-kill.txt", "cluster-kill.txt", "agent-kill.txt", "kvstore-kill.txt", "partition-two-way.txt"}, s.Name)
	})
	for _, s := range files {
		s.Setup.SameRanges = true
	}
	runScenarios(t, files)
}

// The bounds hold over transit too, where the node that dies is a transit node.
func TestScenariosOverTransit(t *testing.T) {
	testenv.Release(t, testenv.Scenarios)
	testenv.Measures(t)
	testenv.Tools(t, "nft", "haproxy")
	files := slices.DeleteFunc(scenarioFiles(t), func(s *testbed.Scenario) bool {
		return !slices.Contains([]string{"node-kill.txt", "cluster-kill.txt", "agent-kill.txt"}, s.Name)
	})
	for _, s := range files {
		s.Setup.SameRanges = true
		s.Setup.Transit = true
	}
	runScenarios(t, files)
}

// runScenarios must not run in parallel: nine nodes under traffic use more than a CPU.
func runScenarios(t *testing.T, files []*testbed.Scenario) {
	testenv.Bed(t)
	if len(files) == 0 {
		t.Fatal("no scenario is selected")
	}
	if err := stopSharedKubernetes(); err != nil {
		t.Fatal(err)
	}
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	beds := &sharedBeds{T: t, program: program, exact: holdPromises}
	for _, file := range files {
		t.Run(file.Name, func(t *testing.T) {
			// The next scenario cannot use a test-bed that has not recovered.
			if !t.Run("run", func(t *testing.T) { beds.run(t, file) }) || !t.Run("restore", func(t *testing.T) { beds.restore(t, file) }) {
				beds.drop(file.Setup)
			}
		})
	}
	beds.dropAll()
}

func scenarioFiles(t *testing.T) (list []*testbed.Scenario) {
	t.Helper()
	files, err := filepath.Glob("../testdata/scenarios/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scenarios, %v", err)
	}
	for _, file := range files {
		s, err := testbed.ReadScenario(file, soaking)
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, s)
	}
	return list
}

// stage is a test-bed that is prepared for scenarios.
type stage interface {
	Run(context.Context, *testbed.Scenario, func(testbed.ScenarioEvent)) error
	Restore(context.Context, *testbed.Scenario) error
	Down(context.Context) error
}

// sharedBeds holds one test-bed per scenario setup.
type sharedBeds struct {
	*testing.T
	program string
	// exact gives new test-beds the scenarios' own deadlines, which only an idle
	// machine meets.
	exact  bool
	worlds map[testbed.Setup]stage
	dirs   map[testbed.Setup]string
}

func (s *sharedBeds) world(t *testing.T, setup testbed.Setup) stage {
	t.Helper()
	if w := s.worlds[setup]; w != nil {
		return w
	}
	o, err := setup.Options()
	if err != nil {
		t.Fatal(err)
	}
	// Its directory is removed when all scenarios have run.
	o.Dir = dirs.New(s.T)
	o.Binary = s.program
	bed := mustUp(s.T, o)
	factor := slack
	if s.exact {
		factor = 1
	}
	w, err := bed.Internals().Stage(t.Context(), setup, factor)
	if err != nil {
		t.Fatal(err)
	}
	if s.worlds == nil {
		s.worlds = map[testbed.Setup]stage{}
		s.dirs = map[testbed.Setup]string{}
	}
	s.worlds[setup] = w
	s.dirs[setup] = o.Dir
	return w
}

// briefFaults are the scenarios that are about a fault which ends in time, with
// the longest that it may last from its first step to "heal".
var briefFaults = map[string]time.Duration{"partition-short.txt": 1500 * time.Millisecond}

func (s *sharedBeds) run(t *testing.T, scenario *testbed.Scenario) {
	if err := s.try(t, scenario); err != nil {
		t.Error(err)
		bedtest.KeepLogs(t, s.dirs[scenario.Setup])
	}
}

func (s *sharedBeds) try(t *testing.T, scenario *testbed.Scenario) error {
	for try := 1; ; try++ {
		w := s.world(t, scenario.Setup)
		var fault time.Duration
		var inFault bool
		err := w.Run(t.Context(), scenario, func(e testbed.ScenarioEvent) {
			if !e.Done {
				return
			}
			t.Logf("%3d  %-80s %6.2fs  %s", e.Line, e.Step, e.Took.Seconds(), e.Detail)
			if measurePromises && !s.exact && scenario.Setup.Distance.RTT == 0 {
				reportDeadline(t, e)
			}
			inFault = inFault || strings.HasPrefix(e.Step, "partition")
			if inFault && !strings.HasPrefix(e.Step, "from here on") {
				fault += e.Took
				inFault = e.Step != "heal"
			}
		})
		var step *testbed.StepError
		if !errors.As(err, &step) || step.Err != nil {
			return err
		}
		// A stalled machine prolongs a brief fault, which agents are right to detect.
		if longest, brief := briefFaults[scenario.Name]; !brief || fault <= longest || try == 3 {
			return err
		}
		t.Logf("repeating the scenario, because its brief fault lasted %v: %v", fault, err)
		s.drop(scenario.Setup)
	}
}

// reportDeadline reports a step that passed only because of the slack.
func reportDeadline(t *testing.T, e testbed.ScenarioEvent) {
	text, _, _ := strings.Cut(strings.TrimPrefix(e.Step, "within "), ":")
	if deadline, err := time.ParseDuration(text); err == nil && e.Err == nil && e.Took > deadline {
		promiseWithin(t, t.Name()+": "+e.Step, e.Took, deadline)
	}
}

func (s *sharedBeds) restore(t *testing.T, scenario *testbed.Scenario) {
	w := s.worlds[scenario.Setup]
	if w == nil {
		return // run has dropped it
	}
	if err := w.Restore(t.Context(), scenario); err != nil {
		t.Errorf("the test-bed does not recover after %s: %v", scenario.Name, err)
		bedtest.KeepLogs(t, s.dirs[scenario.Setup])
	}
}

func (s *sharedBeds) drop(setup testbed.Setup) {
	w := s.worlds[setup]
	if w == nil {
		return
	}
	delete(s.worlds, setup)
	if err := w.Down(s.Context()); err != nil {
		s.Error(err)
	}
}

func (s *sharedBeds) dropAll() {
	for setup := range s.worlds {
		s.drop(setup)
	}
}
