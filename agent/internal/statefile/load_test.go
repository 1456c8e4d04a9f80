package statefile

import (
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestDamageFollowsTheRule(t *testing.T) {
	for name, k := range kinds {
		var log strings.Builder
		path := filepath.Join(t.TempDir(), "file")
		value := []int{7}
		load := func() (bool, error) { return Load(name, path, slog.New(slog.NewTextHandler(&log, nil)), JSON(&value)) }

		if intact, err := load(); intact || err != nil {
			t.Errorf("a missing %s: %v, %v", name, intact, err)
		}

		if err := os.WriteFile(path, []byte(`[1, "two"]`), 0o600); err != nil {
			t.Fatal(err)
		}
		intact, err := load()
		said := log.String()
		if err != nil {
			said = err.Error()
		}
		if intact || (err != nil) != (k.rule == stop) || value[0] != 7 ||
			!strings.Contains(said, path) || !strings.Contains(said, k.effect) {
			t.Errorf("a damaged %s: %v with %v: %s", name, intact, value, said)
		}
	}
}

func TestDocsHaveEachRule(t *testing.T) {
	page, err := os.ReadFile("../../../docs/develop/formats.md")
	if err != nil {
		t.Fatal(err)
	}
	for name, k := range kinds {
		row := regexp.MustCompile("(?m)^\\| `" + regexp.QuoteMeta(name) + "` \\|.*\\| " + string(k.rule) + " \\|$")
		if !row.Match(page) {
			t.Errorf("no row says that %s has the rule %s", name, k.rule)
		}
	}
}
