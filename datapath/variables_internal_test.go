package datapath

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
)

// TestVariablesAreDeclared catches a misspelled variable. The loader would ignore it,
// because no object declares all of them.
func TestVariablesAreDeclared(t *testing.T) {
	declared := map[string]bool{}
	objects, _ := filepath.Glob("*_bpfel.o")
	for _, object := range objects {
		spec, err := ebpf.LoadCollectionSpec(object)
		must(t, err)
		for name := range spec.Variables {
			declared[name] = true
		}
	}

	// This matches an index of the map of variables, and a literal of that map.
	use := regexp.MustCompile(`(?s)[vV]ariables(\["\w+"\]| := map\[string\]any\{.*?\})`)
	quoted := regexp.MustCompile(`"(\w+)"`)
	found := 0
	files, _ := filepath.Glob("*.go")
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		source, err := os.ReadFile(file)
		must(t, err)

		uses := strings.Join(use.FindAllString(string(source), -1), "\n")
		for _, match := range quoted.FindAllStringSubmatch(uses, -1) {
			found++
			if !declared[match[1]] {
				t.Errorf("%s sets the variable %s, which no object declares", file, match[1])
			}
		}
	}
	if found == 0 {
		t.Error("found no use of a variable")
	}
}
