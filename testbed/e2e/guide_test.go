package e2e

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/transcript"
)

// manualTask names a [transcript.Task], and the files that its commands must use.
type manualTask struct {
	name     string
	examples []string
}

var (
	// The other tasks depend on these, so they are undone last.
	guideSetup = []manualTask{
		{name: "install"},
		{name: "connect"},
		{"share", []string{"examples/shop/app.yaml", "examples/shop/global.yaml", "examples/shop/requests.sh"}},
	}
	// testbed/realnodes types these, in both modes.
	guideTasksOnRealNodes = []manualTask{
		{"failover", []string{"examples/shop/failover.yaml"}},
		{"canary", []string{"examples/shop/canary.yaml"}},
		{"l7", []string{"examples/shop/l7.yaml"}},
		{"default-deny", []string{"examples/shop/policy.yaml"}},
		{"gateway", []string{"examples/shop/gateway.yaml"}},
		{name: "scope"},
		{name: "drain"},
		{"diagnose", []string{"examples/shop/wrong-port.yaml"}},
		{name: "backup"},
	}
	guideTasks = []manualTask{
		{name: "upgrade"},
		{"vm", []string{"examples/shop/vm.yaml", "examples/shop/vm-server.sh"}},
	}
)

// TestKubernetesGuide types the manual's tasks that real nodes cannot run.
func TestKubernetesGuide(t *testing.T) {
	testenv.Release(t, testenv.Applications)
	testenv.Bed(t)
	testenv.Tools(t, "curl", "openssl", "python3")
	needBareMachines(t)
	parallel(t)
	a := appsBed{checkout: t.TempDir(), kube: bareBed(t, 1, testbed.NetworkCNI)}
	a.noError(os.CopyFS(filepath.Join(a.checkout, "examples"), os.DirFS("../../examples")))
	shell := &guideShell{
		// The reader's machine is outside the clusters.
		preamble: fmt.Sprintf("curl() { clustermesh --dir %q testbed exec world -- curl \"$@\"; }\n", a.bed.Dir()),
		places:   strings.NewReplacer("192.0.2.128/28", "198.19.1.16/28", "tls.crt", filepath.Join(a.checkout, "tls.crt")),
	}
	a.noError(testbed.MachinesOf(a.bed).Add(t.Context(), "vm1", testbed.MachineOptions{}))
	shell.preamble += fmt.Sprintf("ssh() { clustermesh testbed --dir %q exec machine:vm1 -- sh -c \"${*:2}\"; }\n", a.bed.Dir())
	for _, task := range guideSetup {
		steps, _ := task.read(t)
		a.part(task.name, func(a appsBed) { shell.follow(a, steps) })
		if shell.failed {
			t.FailNow()
		}
	}
	for _, task := range guideTasks {
		steps, undo := task.read(t)
		a.part(task.name, func(a appsBed) { shell.follow(a, steps+undo) })
	}
	for _, task := range slices.Backward(guideSetup) {
		_, undo := task.read(t)
		a.part("undo "+task.name, func(a appsBed) { shell.follow(a, undo) })
	}
}

func findTask(t *testing.T, name string) transcript.Task {
	t.Helper()
	task, err := transcript.Find("../..", name)
	if err != nil {
		t.Fatal(err)
	}
	return task
}

func (m manualTask) read(t *testing.T) (steps, undo string) {
	task := findTask(t, m.name)
	m.checkExamples(t, task.Steps)
	return task.Steps, task.Undo
}

// checkExamples checks that the steps use the examples, and quote their YAML from them.
func (m manualTask) checkExamples(t *testing.T, steps string) {
	var files string
	for _, file := range m.examples {
		files += readPage(t, "../../"+file)
		if !strings.Contains(steps, " "+file) {
			t.Errorf("no command of %s uses %s", m.name, file)
		}
	}
	for _, block := range yamlBlock.FindAllStringSubmatch(steps, -1) {
		if err := transcript.Match(files, strings.Split(block[1], "\n")); err != nil {
			t.Errorf("the examples of %s: %v", m.name, err)
		}
	}
}

// guideShell keeps a reader's variables from one command to the next.
type guideShell struct {
	preamble string
	places   *strings.Replacer
	// failed is set once a command has exited with an unexpected error.
	failed bool
}

var shellAssignment = regexp.MustCompile(`^([A-Z]+)=`)

func (s *guideShell) follow(a appsBed, text string) {
	for _, step := range transcript.Steps(text) {
		switch variable := shellAssignment.FindStringSubmatch(step.Command); {
		case strings.HasPrefix(step.Command, "go build "): // All tests share the binary.
		case strings.HasPrefix(step.Command, "IMAGE="): // See TestPushOfTheREADME.
			s.preamble += fmt.Sprintf("IMAGE=registry.example.com/causeway/clustermesh@sha256:%x\n",
				sha256.Sum256([]byte(step.Command)))
		case variable != nil:
			s.preamble += s.enter(a, step.Command+"; declare -p "+variable[1], nil)
		default:
			s.enter(a, step.Command, step.Output)
		}
	}
}

// enter returns a command's output, or reports a failure and returns "".
func (s *guideShell) enter(a appsBed, command string, want []string) string {
	step := transcript.Step{Command: command, Output: want}
	ctx, cancel := context.WithTimeout(a.Context(), time.Minute)
	defer cancel()
	for began, wait := time.Now(), newPollBackoff(); ; {
		out, exit := a.shellWithin(10*time.Minute, s.preamble+s.places.Replace(command)) // As long as install waits.
		if step.Fails() {
			exit = nil
		}
		err := errors.Join(exit, transcript.Match(string(out), want))
		if err == nil {
			a.Logf("$ %s (%.1f s)\n%s", command, time.Since(began).Seconds(), out)
			return string(out)
		}
		if !step.Repeatable() || wait.pause(ctx) != nil {
			s.failed = s.failed || exit != nil
			a.Errorf("$ %s\n%sfailed: %v", command, out, err)
			return ""
		}
	}
}
