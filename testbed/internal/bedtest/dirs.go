// Package bedtest has the helpers that the test-bed's own tests share with the
// end-to-end tests.
package bedtest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Dirs creates directories for test-beds. Its functions are those of package
// testbed, which this package cannot import because testbed's tests import it.
type Dirs struct {
	Clean     func(context.Context, string) error
	Leftovers func(string) ([]string, error)
	// RealBinary means that the test-beds run clustermesh, as [RemoveIfKilled] requires.
	RealBinary bool
}

// New returns a directory for a test-bed. It cleans up after a failing test,
// and checks that a passing test leaks nothing.
func (d Dirs) New(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "cw")
	if err != nil {
		t.Fatal(err)
	}

	if d.RealBinary {
		RemoveIfKilled(t, dir)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := d.Clean(ctx, dir); err != nil {
			t.Errorf("cleaning up: %v", err)
		}
		d.WantNothing(t, dir)
		os.Remove(dir)
	})
	return dir
}

// WantNothing checks that no resources or processes of a test-bed remain.
func (d Dirs) WantNothing(t *testing.T, dir string) {
	t.Helper()
	left, err := d.Leftovers(dir)
	if err != nil || len(left) > 0 {
		t.Errorf("left: %v (%v)", left, err)
	}
	if entries, _ := os.ReadDir(dir); len(entries) > 0 {
		t.Errorf("left in %s: %v", dir, entries)
	}
	procs, _ := os.ReadDir("/proc")
	for _, p := range procs {
		cmdline, _ := os.ReadFile("/proc/" + p.Name() + "/cmdline")
		if strings.HasPrefix(string(cmdline), dir+"/") {
			t.Errorf("process %s is still running: %q", p.Name(), cmdline)
		}
	}
}

// WriteFile writes a file, and creates its directory.
func WriteFile(t *testing.T, path, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}
