package e2e

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/transcript"
)

// readTutorial omits the steps for kind, which testbed/realnodes types.
func readTutorial(t *testing.T) string {
	page := transcript.WithoutTasks(readPage(t, "../../docs/use/tutorial.md"))
	tutorial := manualTask{"tutorial", []string{"examples/tutorial/shop.yaml", "examples/tutorial/failover.yaml"}}
	tutorial.checkExamples(t, page)
	return page
}

// TestTutorial types the tutorial's commands into a shell, in the page's order,
// and looks for the output that the page shows.
func TestTutorial(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "curl")
	t.Parallel()
	page := readTutorial(t)
	// The UI takes another port if its default is in use.
	page = strings.ReplaceAll(page, "127.0.0.1:12000", "127.0.0.1:…")

	r := newReader(t)
	for _, step := range transcript.Steps(page) {
		if !strings.HasPrefix(step.Command, "go build ") { // All tests share the binary.
			r.take(step)
		}
	}
}

// uiStarted is the last that "clustermesh ui" prints before it is interrupted.
var uiStarted = regexp.MustCompile(`Press Ctrl-C`)

// take enters a step's command, and repeats a query until it prints the step's output.
func (r *reader) take(step transcript.Step) {
	r.Helper()
	var enough *regexp.Regexp
	if strings.HasPrefix(step.Command, "clustermesh ui ") {
		enough = uiStarted
	}

	ctx, cancel := context.WithTimeout(r.Context(), kubernetesWait)
	defer cancel()
	for wait := newPollBackoff(); ; {
		out, exit := r.enter(step.Command, enough)
		if step.Fails() || enough != nil {
			exit = nil
		}
		err := errors.Join(exit, transcript.Match(out, step.Output))
		if err == nil {
			r.Logf("$ %s\n%s", step.Command, out)
			return
		}
		if !step.Repeatable() || wait.pause(ctx) != nil {
			r.Fatalf("$ %s\n%sfailed: %v", step.Command, out, err)
		}
	}
}
