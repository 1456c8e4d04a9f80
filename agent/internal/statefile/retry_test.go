package statefile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
)

func TestRetryOnAFullDisk(t *testing.T) {
	testenv.Default(t)
	testenv.Root(t)
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	want := func(what string, err, want error) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Fatalf("%s: got %v, want %v", what, err, want)
		}
	}
	want("mount", unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"), nil)
	defer unix.Unmount(dir, unix.MNT_DETACH)
	defer Forget(dir)
	want("write", Write(at("same"), []byte("same")), nil)
	want("fill", os.WriteFile(at("filler"), make([]byte, 2<<20), 0o600), unix.ENOSPC)
	Retry(dir)
	want("before any write has failed", Failure(dir), unix.ENOSPC)

	want("unchanged content", Write(at("same"), []byte("same")), nil)
	want("save", Save(at("saved"), []byte("first")), unix.ENOSPC)
	want("save again", Save(at("saved"), []byte("second")), unix.ENOSPC)
	want("write", Write(at("saved"), []byte("rejected")), unix.ENOSPC)
	want("save", Save(at("removed"), []byte("x")), unix.ENOSPC)
	want("remove", Remove(at("removed")), nil)
	want("a large write", Write(at("large"), make([]byte, 512<<10)), unix.ENOSPC)

	want("free some", os.Truncate(at("filler"), 768<<10), nil)
	Retry(dir)
	want("while the large write would fail", Failure(dir), unix.ENOSPC)
	want("free all", os.Remove(at("filler")), nil)
	Retry(dir)
	want("afterwards", Failure(dir), nil)
	saved, _ := os.ReadFile(at("saved"))
	if entries, _ := os.ReadDir(dir); len(entries) != 2 || string(saved) != "second" {
		t.Errorf("the directory has %v, and the saved file %q", entries, saved)
	}
}
