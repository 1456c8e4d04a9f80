package table

import (
	"os/exec"
	"strings"
	"testing"
)

// TestImportersCompileLittle fails if a change to Table or Tables, or to the
// compiler, makes every importer compile the tables' methods again.
func TestImportersCompileLittle(t *testing.T) {
	run := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v", cmd, err)
		}
		return strings.TrimSpace(string(out))
	}
	object := run("list", "-export", "-f", "{{.Export}}", "./testdata/importer")
	var functions int
	for line := range strings.Lines(run("tool", "nm", object)) {
		_, name, ok := strings.Cut(strings.TrimSpace(line), " T ")
		if !ok {
			continue
		}
		functions++
		// The compiler's own instances, for shapes, cannot be named.
		if strings.Contains(name, "].Insert") && !strings.Contains(name, "go.shape.") {
			t.Errorf("an importer compiles %s: add the row type to instantiated", name)
		}
	}
	// With methods on Table, or a statedb.Index field, there are thousands more.
	if functions == 0 || functions > 3500 {
		t.Errorf("an importer compiles %d functions, want at most 3500: see instantiated", functions)
	}
}
