package main

import (
	"crypto/sha256"
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// sources are the repository's files, and the imports between its packages under
// any build tags.
type sources struct {
	files []sourceFile
	byDir map[string][]sourceFile
}

type sourceFile struct {
	name    string
	digest  [sha256.Size]byte
	imports []string // directories
	// importable is set for the main module's Go files, apart from test data.
	importable        bool
	runsGo, readsDocs bool
}

func (f sourceFile) test() bool { return strings.HasSuffix(f.name, "_test.go") }

var (
	goCommand = regexp.MustCompile(`"go",|packages\.Load\(`)
	docsPath  = regexp.MustCompile(`\.md"|\.\./docs\b`)
)

// currentSources reads the files that Git does not ignore, committed or not.
func currentSources() (*sources, error) {
	names, err := output("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return nil, fmt.Errorf("the release tier needs a git clone: %w", err)
	}
	return readSources(os.DirFS("."), strings.Split(names, "\x00")), nil
}

func readSources(root fs.FS, names []string) *sources {
	s := &sources{byDir: map[string][]sourceFile{}}
	for _, name := range slices.Sorted(slices.Values(names)) {
		content, err := fs.ReadFile(root, name)
		if err != nil {
			continue // Git still lists a deleted file.
		}
		f := sourceFile{name: name, digest: sha256.Sum256(content)}
		dir := path.Dir(name)
		if path.Ext(name) == ".go" {
			f.importable = moduleOf(root, dir) == "." && !strings.Contains(name, "testdata/")
			// testenv, which all tests import, builds only other modules.
			f.runsGo = goCommand.Match(content) && dir != "internal/dev/testenv"
			f.readsDocs = docsPath.Match(content)
			// The compiler reports syntax errors.
			file, _ := parser.ParseFile(token.NewFileSet(), name, content, parser.ImportsOnly)
			for _, spec := range file.Imports {
				if imported, ok := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), "causeway/"); ok {
					f.imports = append(f.imports, imported)
				}
			}
			s.byDir[dir] = append(s.byDir[dir], f)
		}
		s.files = append(s.files, f)
	}
	return s
}

// addImported adds some packages to a set, with all that their non-test code
// imports directly or indirectly.
func (s *sources) addImported(set map[string]bool, dirs ...string) {
	for _, dir := range dirs {
		if set[dir] {
			continue
		}
		set[dir] = true
		for _, f := range s.byDir[dir] {
			if !f.test() {
				s.addImported(set, f.imports...)
			}
		}
	}
}

// inputs digests a step and the files that can change its result. Tests can read
// any file, so it omits only Go code that the step does not compile, and docs
// that it does not read.
func (s *sources) inputs(st step) string {
	tested := map[string]bool{}
	compiled := map[string]bool{}
	readsDocs := false
	for _, t := range st.tests {
		tested[t.dir] = true
		readsDocs = readsDocs || t.readsDocs
	}
	for dir := range tested {
		s.addImported(compiled, dir)
		for _, f := range s.byDir[dir] {
			s.addImported(compiled, f.imports...)
			readsDocs = readsDocs || (f.test() && f.readsDocs && dir != e2e)
		}
	}
	linked := func(f sourceFile) bool { return tested[path.Dir(f.name)] || (compiled[path.Dir(f.name)] && !f.test()) }
	buildsPrograms := slices.ContainsFunc(s.files, func(f sourceFile) bool { return f.runsGo && linked(f) })
	// A task may run any test, and the root package's tests check all files.
	allCode := st.task != "" || tested["."]

	sum := sha256.New()
	fmt.Fprintln(sum, st.tier, st.module, st.args, st.env, st.race, st.task)
	for _, f := range s.files {
		used := !f.importable || allCode || linked(f) || (buildsPrograms && !f.test())
		if path.Ext(f.name) == ".md" || (strings.HasPrefix(f.name, "docs/") && !f.importable) {
			used = readsDocs
		}
		if used {
			fmt.Fprintf(sum, "%q %x\n", f.name, f.digest)
		}
	}
	return fmt.Sprintf("%x", sum.Sum(nil)[:12])
}
