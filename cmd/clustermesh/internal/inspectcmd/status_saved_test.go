package inspectcmd

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/version"
	"causeway/observe/api"
)

// savedStatuses is written by the agent's TestStatusKeepsItsSavedFields.
const savedStatuses = "../../../../agent/internal/server/testdata/status"

// TestStatusKeepsItsSavedText prints each fault as an agent of the previous release reports
// it, and as a current one does. Both must give the text that 0.6.0 prints.
func TestStatusKeepsItsSavedText(t *testing.T) {
	texts, _ := filepath.Glob(filepath.Join(savedStatuses, "*.txt"))
	if len(texts) == 0 {
		t.Fatal("no status is saved")
	}

	for _, path := range texts {
		want, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		name := strings.TrimSuffix(path, ".txt")
		previous := readStatus(t, name+".json", version.Previous)
		current := readStatus(t, name+".current.json", version.Current())

		// A start that only the current agent knows adds an age to the text.
		for i, p := range previous.ProblemDetails {
			if p.Since.IsZero() {
				current.ProblemDetails[i].Since = time.Time{}
			}
		}

		for _, s := range []*api.Status{previous, current} {
			if got := statusText(s); got != string(want) {
				t.Errorf("%s from an agent of %s:\n%s\nwant:\n%s", filepath.Base(name), s.Version, got, want)
			}
		}
	}
}

func readStatus(t *testing.T, path, agentVersion string) *api.Status {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	var s api.Status
	if err := json.Unmarshal(text, &s); err != nil {
		t.Fatal(err)
	}
	s.Version = agentVersion
	return &s
}

// statusText returns the top of the output on a terminal, and then all of it in a pipe.
func statusText(s *api.Status) string {
	var text strings.Builder
	p := &render.Printer{W: &text, Now: s.Started}
	verdictView{Printer: p, brief: true}.print(s)
	p.Printf("----\n")
	verdictView{Printer: p}.print(s)

	details := *s
	details.Version = "VERSION"
	printStatus(p, &details)
	return text.String()
}
