package rules_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"
)

var (
	link     = regexp.MustCompile(`\]\(([^)#\s]*)(?:#([^)\s]*))?\)`)
	fileName = regexp.MustCompile("`([a-z0-9_./-]+\\.(?:go|c|h|md|yml))`")
	heading  = regexp.MustCompile(`(?m)^#+ (.*)$`)
	fenced   = regexp.MustCompile("(?ms)^```.*?^```$")

	testFunction = regexp.MustCompile(`(?m)^func (Test\w+)\(t \*testing\.T\)`)
	testName     = regexp.MustCompile("`(Test[A-Z][^`]*)`")

	taskDeclared = regexp.MustCompile(`(?m)^  ([a-z][a-z0-9:-]*):$`)
	taskCalled   = regexp.MustCompile(`go\s+tool\s+task\s+([a-z][a-z0-9-]*(?::[a-z0-9-]+)*)`)

	goCalled = regexp.MustCompile(`\bgo (?:build|run|test)(?: -(?:run|bench) (\w+)| -o \S+)? (\./[\w/]+)`)
)

// pages returns the text of each documentation page, by file name.
func pages(t *testing.T) map[string]string {
	t.Helper()
	texts := map[string]string{}
	for _, root := range []string{"README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "docs"} {
		err := filepath.WalkDir(root, func(file string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(file) != ".md" {
				return err
			}
			text, err := os.ReadFile(file)
			texts[file] = string(text)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return texts
}

// anchors returns GitHub's URL fragments for the headings of a page.
func anchors(page string) (all []string) {
	for _, m := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(page, ""), -1) {
		anchor := strings.Map(func(r rune) rune {
			switch {
			case r == ' ':
				return '-'
			case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
				return r
			}
			return -1
		}, strings.ToLower(m[1]))
		all = append(all, anchor)
	}
	return all
}

// TestDocsLinksAndPathsExist checks the links and file paths in the documentation.
func TestDocsLinksAndPathsExist(t *testing.T) {
	texts := pages(t)
	for page, text := range texts {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			to := page
			if m[1] != "" {
				to = filepath.Join(filepath.Dir(page), m[1])
			}
			target, _ := os.ReadFile(to) // It may be a directory, or a page outside docs/.
			if _, err := os.Stat(to); err != nil {
				t.Errorf("%s links to %s, which does not exist", page, m[1])
			} else if m[2] != "" && !slices.Contains(anchors(string(target)), m[2]) {
				t.Errorf("%s links to %s#%s, and that page has no such heading", page, m[1], m[2])
			}
		}
		for _, m := range fileName.FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(m[1]); err != nil {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
}

// TestTestsInDocsExist looks for the tests that the documentation names as `TestName/subtest/…`:
// each part of a subtest's name is a string of its package's tests.
func TestTestsInDocsExist(t *testing.T) {
	functions := map[string][]string{}
	texts := map[string]string{} // packages by function, tests' texts by package
	err := filepath.WalkDir(".", func(file string, e fs.DirEntry, err error) error {
		if err == nil && e.Name() == "node_modules" {
			return filepath.SkipDir
		}
		if err != nil || !strings.HasSuffix(file, "_test.go") {
			return err
		}
		text, err := os.ReadFile(file)
		folder := filepath.Dir(file)
		texts[folder] += string(text)
		for _, m := range testFunction.FindAllStringSubmatch(string(text), -1) {
			functions[m[1]] = append(functions[m[1]], folder)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for page, text := range pages(t) {
		for _, m := range testName.FindAllStringSubmatch(fenced.ReplaceAllString(text, ""), -1) {
			parts := strings.Split(m[1], "/")
			in := functions[parts[0]]
			if len(in) == 0 {
				t.Errorf("%s: there is no test %s", page, parts[0])
			}
			for _, part := range parts[1:] {
				if !slices.ContainsFunc(in, func(folder string) bool { return strings.Contains(texts[folder], strconv.Quote(part)) }) {
					t.Errorf("%s: %s: the tests of %q have no subtest %q", page, m[1], in, part)
				}
			}
		}
	}
}

// TestTasksInDocsExist looks in the Taskfile for each "go tool task NAME" of the documentation.
func TestTasksInDocsExist(t *testing.T) {
	taskfile, err := os.ReadFile("Taskfile.yml")
	if err != nil {
		t.Fatal(err)
	}
	tasks := map[string]bool{}
	for _, m := range taskDeclared.FindAllStringSubmatch(string(taskfile), -1) {
		tasks[m[1]] = true
	}

	// The task bench:* runs the script of that name, and has the alias bench.
	benchmarks, err := filepath.Glob("internal/dev/scripts/bench/*.sh")
	if err != nil {
		t.Fatal(err)
	}
	for _, script := range benchmarks {
		tasks["bench:"+strings.TrimSuffix(filepath.Base(script), ".sh")] = true
	}
	tasks["bench"] = tasks["bench:vxlan"]

	n := 0
	for page, text := range pages(t) {
		for _, m := range taskCalled.FindAllStringSubmatch(text, -1) {
			n++
			if !tasks[m[1]] {
				t.Errorf("%s: there is no task %s", page, m[1])
			}
		}
	}
	if n < 20 {
		t.Errorf("found only %d calls of tasks", n)
	}
}

// TestGoCommandsInDocs checks that the packages and tests in documented go
// commands exist, because "go test" passes if its pattern matches nothing.
func TestGoCommandsInDocs(t *testing.T) {
	n := 0
	for page, text := range pages(t) {
		for _, m := range goCalled.FindAllStringSubmatch(text, -1) {
			n++
			files, _ := filepath.Glob(filepath.Join(m[2], "*.go"))
			function := regexp.MustCompile(`(?m)^func \w*` + m[1])
			if !slices.ContainsFunc(files, func(file string) bool {
				source, _ := os.ReadFile(file)
				return function.Match(source)
			}) {
				t.Errorf("%s: %s finds nothing", page, m[0])
			}
		}
	}
	if n < 4 {
		t.Errorf("found only %d calls of go", n)
	}
}

func TestDropReasonsAreDocumented(t *testing.T) {
	source, err := os.ReadFile("datapath/drops.go")
	if err != nil {
		t.Fatal(err)
	}
	reasons := regexp.MustCompile(`(?m)^\tDrop\w+ += "(.+)"`).FindAllStringSubmatch(string(source), -1)
	if len(reasons) < 20 {
		t.Errorf("found only %d drop reasons", len(reasons))
	}
	page := pages(t)["docs/use/troubleshooting.md"]
	for _, m := range reasons {
		if !strings.Contains(page, "`"+m[1]+"`") {
			t.Errorf("docs/use/troubleshooting.md does not explain the drop reason %q", m[1])
		}
	}
}

func TestDocsIndexListsEveryPage(t *testing.T) {
	texts := pages(t)
	for page := range texts {
		name, ok := strings.CutPrefix(page, "docs/")
		if ok && name != "README.md" && !strings.Contains(texts["docs/README.md"], "]("+name+")") {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}
