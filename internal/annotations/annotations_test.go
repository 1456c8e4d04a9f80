package annotations

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestTableIsWellFormed(t *testing.T) {
	seen := map[string]bool{}
	for _, a := range All() {
		if seen[a.Name] {
			t.Errorf("%s is listed twice", a.Name)
		}
		seen[a.Name] = true
		if a.Rows[0].Meaning == "" || (len(a.On) == 0 && !a.Managed) {
			t.Errorf("the group of %s needs On, and a Meaning in its first row", a.Name)
		}
	}
}

// An annotation that bypasses the table would escape the rollback's checks.
func TestSourceDeclaresNoOtherAnnotations(t *testing.T) {
	declaration := regexp.MustCompile(`(?i)annotation\w*(?:\s+= |\[)"((?:\w+\.)?causeway\.io/[\w-]+)"`)
	found := 0
	err := filepath.WalkDir("../..", func(file string, e fs.DirEntry, err error) error {
		if err == nil && (e.Name() == "node_modules" || e.Name() == "testbed") && e.IsDir() {
			return filepath.SkipDir
		}
		if err != nil || !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") {
			return err
		}
		text, err := os.ReadFile(file)
		if !strings.Contains(string(text), "causeway.io/") {
			return err
		}
		for _, m := range declaration.FindAllStringSubmatch(string(text), -1) {
			found++
			if _, known := Lookup(m[1]); !known {
				t.Errorf("%s: add %s to internal/annotations", file, m[1])
			}
		}
		return err
	})
	if err != nil || found < 30 {
		t.Errorf("found %d declarations: %v", found, err)
	}
}
