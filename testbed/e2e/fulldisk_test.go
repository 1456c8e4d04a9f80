package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// smallStateDir moves east/node1's state directory to a small tmpfs.
func (m *mesh) smallStateDir() string {
	m.Helper()
	dir := m.stateFile("east", "node1")
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	m.kill(agent)
	m.inject(errors.Join(os.Rename(dir, dir+".old"), os.Mkdir(dir, 0o700),
		unix.Mount("tmpfs", dir, "tmpfs", 0, "size=4m,nr_inodes=200")))
	m.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	m.inject(exec.Command("cp", "-a", dir+".old/.", dir).Run())
	m.start(agent)
	m.waitHealthy("east")
	return dir
}

// TestUnwritableStateDir: a killed agent starts on a broken disk, follows the
// mesh, reports the disk, and catches up when it is repaired.
func TestUnwritableStateDir(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	// fill adds files of a size until none fits.
	fill := func(size int) func(string) error {
		return func(dir string) (err error) {
			err = os.MkdirAll(filepath.Join(dir, "filler"), 0o700)
			for err == nil {
				var f *os.File
				if f, err = os.CreateTemp(filepath.Join(dir, "filler"), ""); err == nil {
					_, err = f.Write(make([]byte, size))
					f.Close()
				}
			}
			if errors.Is(err, unix.ENOSPC) {
				return nil
			}
			return err
		}
	}
	free := func(dir string) error { return os.RemoveAll(filepath.Join(dir, "filler")) }
	for _, fault := range []struct {
		name           string
		breaks, repair func(dir string) error
		cause          unix.Errno
	}{
		{"full", fill(1 << 20), free, unix.ENOSPC},
		{"inodes", fill(0), free, unix.ENOSPC},
		{"read-only", func(dir string) error { // The tmpfs itself has files open for writing.
			return errors.Join(unix.Mount(dir, dir, "", unix.MS_BIND, ""),
				unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""))
		}, func(dir string) error { return unix.Unmount(dir, unix.MNT_DETACH) }, unix.EROFS},
	} {
		t.Run(fault.name, func(t *testing.T) {
			m := newMesh(t)
			dir := m.smallStateDir()
			client := &testbed.PodStatus{}
			client.Cluster = "east"
			client.Name = "client"
			problem := fmt.Sprintf("cannot write to the state directory %s (%v)", dir, fault.cause)
			m.inject(fault.breaks(dir))
			t.Cleanup(func() { _ = fault.repair(dir) })

			_, err := m.bed.RunPod(t.Context(), testbed.PodSpec{
				Cluster: "east", Node: "node1", Name: "new", Command: []string{"sleep", "infinity"},
			})
			if err == nil || !strings.Contains(err.Error(), fault.cause.Error()) {
				t.Errorf("a new pod: got %v, want %v", err, fault.cause)
			}
			m.wantPrinted(m.statusText("east/node1"), problem, "state-not-saved")
			if warning, err := m.bed.DeletePod(t.Context(), "east", "shop-node1", 0); warning != "" || err != nil {
				t.Errorf("deleting a pod: %q, %v", warning, err)
			}

			agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
			m.kill(agent)
			// Only userspace WireGuard has a process.
			_ = m.bed.Kill(t.Context(), testbed.Victim{Kind: "wireguard", Cluster: "east", Node: "node1"})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			started := make(chan error, 1)
			go func() { started <- m.bed.Start(ctx, agent) }() // waits for health until canceled
			m.waitPrinted("east/node1", problem, "status", "--verbose")
			cancel()
			<-started
			m.server("west", "node1", "later")
			servers := []string{"east/shop-node2", "west/later", "west/shop-node1", "west/shop-node2"}
			m.waitServers(client, m.serviceIP("east"), false, servers...)
			l7 := strings.NewReplacer("name: shop", "name: l7", `"true"}`, `"true", service.cilium.io/lb-l7: enabled}`)
			proxied := m.declare(l7.Replace(shop), "west", "east")[0]
			if fault.name == "full" { // The proxy's sockets need inodes, but no space.
				m.waitServers(client, proxied, true, servers...)
			}

			m.inject(fault.repair(dir))
			m.waitHealthy("east")
			if saved, err := os.ReadFile(filepath.Join(dir, "endpoints.json")); err != nil ||
				strings.Contains(string(saved), "shop-node1") {
				t.Errorf("the deletion was not saved: %s, %v", saved, err)
			}
			m.waitServers(client, proxied, true, servers...)
			m.server("east", "node1", "afterwards")
		})
	}
}
