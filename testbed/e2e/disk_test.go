package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"

	"golang.org/x/sys/unix"
)

// Both clusters report that etcd's disk is filling up, and neither reports a
// broken link.
func TestStoreDiskFillsUp(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := apart(t, 1, "east", "west")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	data := m.bed.Internals().Path("east", "kvstore", "data")
	m.kill(store)
	must(unix.Mount("tmpfs", data, "tmpfs", 0, "size=400m,mode=700"))
	t.Cleanup(func() { _ = unix.Unmount(data, unix.MNT_DETACH) })
	m.start(store)
	m.command("east/node1", "clustermesh", "status", "--wait", "2m")
	m.connect("east", "west")

	var disk unix.Statfs_t
	must(unix.Statfs(data, &disk))
	other, err := os.Create(filepath.Join(data, "other"))
	must(err)
	defer other.Close()
	must(unix.Fallocate(int(other.Fd()), 0, 0, int64(disk.Bavail)*disk.Bsize-50<<20))
	for _, node := range []string{"east/node1", "west/node1"} {
		m.waitPrinted(node, "etcd of cluster east: etcd's disk has", "status", "--verbose")
	}
	m.wantConnected("west", "east")
	m.wantConnected("east", "west")
}
