package testbed

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func FuzzParseScenario(f *testing.F) {
	files, _ := filepath.Glob("testdata/scenarios/*")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(regexp.MustCompile(`(?m)^#.*\n`).ReplaceAll(text, nil), false)
	}
	f.Fuzz(func(t *testing.T, text []byte, soak bool) {
		s, err := ParseScenario("file", text, soak)
		if err == nil && len(s.steps) == 0 || err != nil && !strings.HasPrefix(err.Error(), "file:") {
			t.Errorf("want steps, or an error with a location: %v", err)
		}
	})
}
