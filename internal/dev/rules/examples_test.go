package rules_test

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestExamplesAreTestedAndDocumented(t *testing.T) {
	users := map[string][]string{"page": slices.Collect(maps.Values(pages(t))), "test in testbed": nil}
	tests, _ := filepath.Glob("testbed/*/*_test.go") // The pattern is valid.
	for _, file := range tests {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		users["test in testbed"] = append(users["test in testbed"], string(source))
	}
	err := filepath.WalkDir("examples", func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		for kind, texts := range users {
			if !slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(text, filepath.ToSlash(file)) }) {
				t.Errorf("no %s uses %s", kind, file)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
