package e2e

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"

	"mvdan.cc/sh/v3/syntax"
)

func readPage(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// codeBlock matches Markdown's code, fenced or indented.
var codeBlock = regexp.MustCompile("(?m)^```\\w*\n((?s:.*?))^```$|^\n((?:    .*\n)+)")

// commandsIn splits a page's code into shell statements, such as a pipeline, a
// loop or a command with a here-document. It omits comments.
func commandsIn(t *testing.T, page string) (commands []string) {
	t.Helper()
	for _, block := range codeBlock.FindAllStringSubmatch(page, -1) {
		script, err := syntax.NewParser().Parse(strings.NewReader(block[1]+block[2]), "")
		if err != nil {
			t.Fatalf("%v in\n%s", err, block[0])
		}
		for _, statement := range script.Stmts {
			var command strings.Builder
			if err := syntax.NewPrinter().Print(&command, statement); err != nil {
				t.Fatal(err)
			}
			commands = append(commands, strings.TrimSpace(command.String()))
		}
	}
	return commands
}

// reader runs a page's commands. It substitutes temporary directories for the
// page's, which may be in use.
type reader struct {
	*testing.T
	home     string
	places   *strings.Replacer
	preamble string // shell state from earlier commands
}

// trialOutcome is a command's expected result.
type trialOutcome struct {
	command string // its end
	prints  string // a regular expression
	mayFail bool
}

func newReader(t *testing.T) *reader {
	t.Helper()
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	bed := dirs.New(t)
	bedtest.KeepLogs(t, bed)
	source, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	// The reader is at the top of the source.
	for _, name := range []string{"go.mod", "testbed", "examples"} {
		if err := os.Symlink(filepath.Join(source, name), filepath.Join(home, name)); err != nil {
			t.Fatal(err)
		}
	}
	return &reader{
		T: t, home: home, places: strings.NewReplacer(testbed.DefaultDir, bed, "/tmp/", home+"/"),
		preamble: fmt.Sprintf("export KUBECACHEDIR=$PWD; clustermesh() { %q --dir %q \"$@\"; }\n", program, bed),
	}
}

// follow enters commands. One without an outcome has to succeed at once. One
// with an outcome is repeated until that is seen: nobody types as fast as a test.
func (r *reader) follow(commands []string, outcomes []trialOutcome) {
	r.Helper()
	unseen := slices.Clone(outcomes)
	for _, command := range commands {
		began := time.Now()
		if strings.HasPrefix(command, "export ") {
			r.preamble += r.places.Replace(command) + "\n"
		} else if i := slices.IndexFunc(outcomes, func(o trialOutcome) bool { return strings.HasSuffix(command, o.command) }); i >= 0 {
			r.see(command, outcomes[i])
			unseen = slices.DeleteFunc(unseen, func(o trialOutcome) bool { return o == outcomes[i] })
		} else if out, err := r.enter(command, nil); err != nil {
			r.Fatalf("%s: %v\n%s", command, err, out)
		}
		r.Logf("%4.1f s  %s", time.Since(began).Seconds(), command)
	}
	for _, o := range unseen {
		r.Errorf("no command of the page ends with %q", o.command)
	}
}

// endless matches the commands that go on until they are interrupted.
var endless = regexp.MustCompile(`tcpdump|--watch`)

func (r *reader) see(command string, o trialOutcome) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), kubernetesWait)
	defer cancel()
	want := regexp.MustCompile(o.prints)
	var enough *regexp.Regexp
	if endless.MatchString(command) {
		enough = want
		o.mayFail = true
	}
	for wait := newPollBackoff(); ; {
		out, err := r.enter(command, enough)
		if want.MatchString(out) && (err == nil || o.mayFail) {
			return
		}
		if wait.pause(ctx) != nil {
			r.Fatalf("%s: want %s, got (%v)\n%s", command, want, err, out)
		}
	}
}

// enter runs a command. If enough is given, it is ended once it has printed that.
func (r *reader) enter(command string, enough *regexp.Regexp) (out string, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), kubernetesWait)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-eo", "pipefail", "-c", r.preamble+r.places.Replace(command))
	cmd.Dir = r.home
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	printed, err := cmd.StdoutPipe()
	if err != nil {
		return "", err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return "", err
	}
	for lines := bufio.NewScanner(printed); lines.Scan(); {
		out += lines.Text() + "\n"
		if enough != nil && enough.MatchString(out) {
			cancel()
		}
	}
	return out, cmd.Wait()
}
