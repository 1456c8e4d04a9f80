package matrix

import (
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/version"
)

var update = flag.Bool("update", false, "rewrite the manual's page")

func TestSupportPage(t *testing.T) {
	const path = "../../../" + PageFile
	recorded, err := os.ReadFile("../../../" + ResultsFile)
	if err != nil {
		t.Fatal(err)
	}
	page := Page(parse(t, string(recorded)))

	if *update {
		if err := os.WriteFile(path, []byte(page), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != page {
		t.Errorf("docs/use/support.md differs from the matrix (%v): run go generate ./testbed/internal/matrix", err)
	}
}

func parse(t *testing.T, text string) Results {
	t.Helper()
	results, err := ParseResults(text)
	if err != nil {
		t.Fatal(err)
	}
	return results
}

func TestOnlyAPassedCellSaysYes(t *testing.T) {
	results := parse(t, "cni "+version.Number+" 0123456789ab 2026-01-02 pods l4 l7\n"+
		"cni "+version.Previous+" 0123456789aa 2026-01-01 deny\n")
	run := Run{Version: version.Number, Commit: "ba9876543210", Date: "2026-01-03"}
	results.Record(Cell{"l4", "cni"}, run, false)
	results.Record(Cell{"gateway", "cni"}, run, true)
	results = parse(t, results.String())

	for check, want := range map[string]string{
		"pods": "yes", "gateway": "yes", "l4": "untested", "flows": "untested", "deny": "untested",
	} {
		if got := results.cell(check, "cni"); got != want {
			t.Errorf("%s is %q, want %q", check, got, want)
		}
	}
	for mode, want := range map[string]string{
		"cni": "2026-01-02, commit `0123456789ab`; 2026-01-03, commit `ba9876543210`", "aws": "untested",
	} {
		if got := results.lastRuns(mode); got != want {
			t.Errorf("the runs of %s are %q, want %q", mode, got, want)
		}
	}
}

func TestRowWithoutItsRunIsRejected(t *testing.T) {
	if results, err := ParseResults("cni " + version.Number + " pods l4 l7\n"); err == nil {
		t.Errorf("got %v, want an error", results)
	}
}

func TestOnlyACommitIsRecorded(t *testing.T) {
	testenv.Default(t)
	testenv.Tools(t, "git")
	root := t.TempDir()
	write := func(name string) {
		t.Helper()
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	const script = `git init -q && git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false \
		commit -q --allow-empty -m start && git rev-parse HEAD`
	create := exec.Command("sh", "-c", script)
	create.Dir = root
	head, err := create.Output()
	if err != nil {
		t.Fatal(err)
	}

	write(ResultsFile)
	run, err := RunOf(root, time.Date(2026, 1, 2, 3, 0, 0, 0, time.UTC))
	if want := (Run{version.Number, string(head[:12]), "2026-01-02"}); err != nil || run != want {
		t.Errorf("got %v, %v; want %v", run, err, want)
	}

	write("main.go")
	if _, err := RunOf(root, time.Now()); err == nil || !strings.Contains(err.Error(), "main.go") {
		t.Errorf("got %v, want an error that names the uncommitted file", err)
	}
}

func TestGapsNameCellsAndReasons(t *testing.T) {
	for i, gap := range Gaps {
		if !slices.ContainsFunc(Checks, func(c Check) bool { return c.Name == gap.Check }) {
			t.Errorf("gap %d: unknown check %q", i+1, gap.Check)
		}
		if len(gap.Modes) == 0 || gap.Reason == "" || gap.Message == "" {
			t.Errorf("gap %d needs modes, a reason and a message", i+1)
		}
		for _, mode := range gap.Modes {
			if !slices.ContainsFunc(Modes, func(m Mode) bool { return m.Name == mode }) {
				t.Errorf("gap %d: unknown mode %q", i+1, mode)
			}
			if GapAt(gap.Check, mode) != i {
				t.Errorf("gap %d: %s in %s is listed twice", i+1, gap.Check, mode)
			}
		}
	}
}
