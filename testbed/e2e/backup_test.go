package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/testbed"
)

// TestStoreIsRestored wipes etcd and restores a backup, which has the only copy
// of manually declared Services.
func TestStoreIsRestored(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Binary: program, Clusters: []string{"east"}, Nodes: 1})}
	client := m.bed.Client("east", "node1")
	defer client.Close()
	if _, err := client.ApplyServices(t.Context(), []byte(shop)); err != nil {
		t.Fatal(err)
	}
	address := m.serviceIP("east")
	file := filepath.Join(t.TempDir(), "east.json")
	m.command("east/node1", "clustermesh", "kvstore", "backup", file)
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("others can read the backup, or there is none: %v, %v", info, err)
	}
	if _, err := m.cli("kvstore", "backup", file); err == nil || !strings.Contains(err.Error(), "--force") {
		t.Errorf("a backup over another one: %v", err)
	}

	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	m.kill(store)
	if err := os.RemoveAll(m.bed.Internals().Path("east", "kvstore", "data")); err != nil {
		t.Fatal(err)
	}
	m.start(store)
	services := func() int {
		entries, err := m.store("east").List(t.Context(), lb.ServicesPrefix("east"))
		if err != nil {
			t.Fatal(err)
		}
		return len(entries)
	}
	if n := services(); n != 0 {
		t.Fatalf("the new store has %d services", n)
	}

	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	other := filepath.Join(t.TempDir(), "other.json")
	if err := os.WriteFile(other, bytes.Replace(text, []byte(`"cluster": "east"`), []byte(`"cluster": "west"`), 1), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := m.cli("kvstore", "restore", other); err == nil || !strings.Contains(err.Error(), `the backup is of cluster "west"`) || services() != 0 {
		t.Errorf("another cluster's backup: %v", err)
	}
	m.eventually("the backup is restored", func() string {
		if _, err := m.cli("kvstore", "restore", file); err != nil {
			return err.Error()
		}
		return ""
	})
	m.eventually("the service has its address again", func() string {
		if out, err := m.cli("service", "list"); err != nil || !strings.Contains(out, address) {
			return out
		}
		return ""
	})
	if out, err := m.cli("kvstore", "restore", file); err != nil || !strings.HasPrefix(out, "restored 0 entries") {
		t.Errorf("restored again: %q, %v", out, err)
	}
}

// A dead node stays listed until an operator removes it.
func TestNodeIsForgotten(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Binary: program, Clusters: []string{"east"}, Nodes: 3})}
	if _, err := m.cli("node", "forget", "node3"); err == nil || !strings.Contains(err.Error(), "node3 is running") {
		t.Errorf("a node that lives: %v", err)
	}
	if _, err := m.cli("node", "forget", "node4"); err == nil || !strings.Contains(err.Error(), `no node "node4"`) {
		t.Errorf("a node that there never was: %v", err)
	}
	m.kill(testbed.Victim{Kind: "node", Cluster: "east", Node: "node3"})
	m.eventually("it is forgotten", func() string {
		if _, err := m.cli("node", "forget", "node3"); err != nil {
			return err.Error()
		}
		return ""
	})
	m.eventually("the others know two nodes", func() string {
		if out := m.command("east/node2", "clustermesh", "node", "list"); strings.Contains(out, "node3") {
			return out
		}
		return ""
	})
}
