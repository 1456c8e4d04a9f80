package realnodes

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/kubeadm/kubeadmtest"
	"causeway/testbed/internal/transcript"
)

const checkout = "../.."

// reader types the manual's commands on the workstation.
type reader struct {
	// dir has a copy of examples/, and takes the files that commands write.
	dir string
	// choices fills in what a page tells the reader to choose.
	choices *strings.Replacer
}

func newReader(b bed, choices ...string) reader {
	r := reader{dir: b.t.TempDir(), choices: strings.NewReplacer(choices...)}
	b.must(os.CopyFS(filepath.Join(r.dir, "examples"), os.DirFS(checkout+"/examples")))
	b.must(os.WriteFile(r.variables(), nil, 0o600))

	// The workstation is offline, so download the modules for its builds here.
	for _, packages := range [][]string{
		{"causeway/cmd/clustermesh", "causeway/deploy/image"},
		{"-modfile=" + checkout + "/internal/dev/tools/go.mod", "tool"},
	} {
		list := exec.CommandContext(b.t.Context(), "go", append([]string{"list", "-deps"}, packages...)...)
		_, err := kubeadm.Output(list)
		b.must(err)
	}
	return r
}

// variables is the file that carries the shell's variables between commands.
func (r reader) variables() string {
	return filepath.Join(r.dir, "variables")
}

func readPage(b bed, path string) string {
	text, err := os.ReadFile(filepath.Join(checkout, path))
	b.must(err)
	return string(text)
}

// taskSteps returns the steps of a task in the manual, and those that undo them.
func taskSteps(b bed, name string) (steps, undo []transcript.Step) {
	task, err := transcript.Find(checkout, name)
	b.must(err)
	return transcript.Steps(task.Steps), transcript.Steps(task.Undo)
}

// enter types a command, whose output must have some lines.
func (r reader) enter(b bed, command string, output ...string) {
	b.t.Helper()
	r.follow(b, transcript.Step{Command: command, Output: output})
}

func (r reader) follow(b bed, steps ...transcript.Step) {
	b.t.Helper()
	for _, step := range steps {
		began := time.Now()
		if step.Repeatable() {
			b.eventually("the page's output", func() error { return r.try(b, step) })
		} else {
			b.must(r.try(b, step))
		}
		b.t.Logf("$ %s (%.1f s)", step.Command, time.Since(began).Seconds())
	}
}

func (r reader) try(b bed, step transcript.Step) error {
	out, exit := r.shell(b, step.Command)
	if step.Fails() {
		exit = nil
	}
	if err := errors.Join(exit, transcript.Match(out, step.Output)); err != nil {
		return fmt.Errorf("$ %s\n%s%w", step.Command, out, err)
	}
	return nil
}

var (
	assignment = regexp.MustCompile(`(?:^|; )([A-Z]+)=`)
	goCommand  = regexp.MustCompile(`\bgo (build|tool) `)
	buildCLI   = regexp.MustCompile(`^go build -o (\S+/) \./cmd/clustermesh$`)
)

func (r reader) shell(b bed, command string) (string, error) {
	command = r.choices.Replace(command)
	if binary := os.Getenv(kubeadmtest.BinaryVariable); binary != "" {
		command = buildCLI.ReplaceAllString(command, "install "+binary+" ${1}clustermesh")
		command = strings.Replace(command, "task image --", "task image -- -binary "+binary, 1)
	}

	// The pages ask for a machine that reaches the address.
	place := "workstation"
	if strings.HasPrefix(command, "curl ") {
		place = "outside"
	}

	// Only the variables that the pages assign are saved.
	script := `source "$0"` + "\n" + command + "\n"
	for _, assigned := range assignment.FindAllStringSubmatch(command, -1) {
		script += "declare -p " + assigned[1] + ` >>"$0"` + "\n"
	}

	cmd := b.command(place, "bash", "-eo", "pipefail", "-c", script, r.variables())
	cmd.Env = append(cmd.Env, "TMPDIR="+r.dir)
	cmd.Dir = r.dir
	if goCommand.MatchString(command) {
		cmd.Dir = checkout
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}
