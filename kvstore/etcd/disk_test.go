package etcd

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
)

// Status warns before etcd exits for lack of disk space, and stops when space
// is freed.
func TestDiskFillsUp(t *testing.T) {
	testenv.Root(t)
	p := startProcess(t)
	p.kill()
	if err := unix.Mount("tmpfs", p.config.DataDir, "tmpfs", 0, "size=400m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.kill(); _ = unix.Unmount(p.config.DataDir, unix.MNT_DETACH) })
	p.start(t)
	s := p.dial(t, nil)
	reported := func() bool {
		return slices.ContainsFunc(s.Status().Findings, func(f string) bool { return strings.Contains(f, "MB free") })
	}
	testenv.Eventually(t, "the store answers", func() bool { return s.Status().Connected })
	if reported() {
		t.Errorf("with a large disk: %v", s.Status().Findings)
	}
	other := filepath.Join(p.config.DataDir, "other")
	if err := os.WriteFile(other, make([]byte, 300<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "it is said that the disk fills up", reported)
	if err := os.Remove(other); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "it is said no more", func() bool { return !reported() })
}
