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
		if err != nil {
			if !strings.HasPrefix(err.Error(), "file:") {
				t.Errorf("the error has no location: %v", err)
			}
		} else if s.Setup.Clusters == "" || s.Setup.Nodes < 1 || s.Setup.Service == "" {
			t.Errorf("accepted the incomplete test-bed %+v", s.Setup)
		}
	})
}
