package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/testbed"
)

// copyOfPeer connects to a cluster's etcd with a copy of a peer's present certificate.
func (m *mesh) copyOfPeer(cluster, peer string) kvstore.Store {
	m.Helper()
	dir := m.TempDir()
	if err := os.CopyFS(dir, os.DirFS(m.bed.Internals().Path(peer, "node1", "state", "peers", cluster))); err != nil {
		m.Fatal(err)
	}
	store := m.storeWith(cluster, dir, "client.crt", "client.key", "ca.crt")
	if _, err := store.Get(m.Context(), identity.ClusterKey); err != nil {
		m.Fatal(err)
	}
	return store
}

func (m *mesh) gossipKeys(cluster string) (keys []string) {
	m.Helper()
	client := m.bed.Client(cluster, "node1")
	defer client.Close()
	ring, err := client.Keyring(m.Context(), api.KeyringRequest{Action: "list"})
	if err != nil {
		m.Fatal(err)
	}
	for _, k := range ring.Keys {
		keys = append(keys, k.Fingerprint)
	}
	return keys
}

func (m *mesh) wantFlowsFrom(cluster string, nodes ...string) {
	m.Helper()
	client := m.bed.Client(cluster, "node1")
	defer client.Close()
	m.eventually(cluster+" reads flows", func() string {
		all, err := client.Observer().Nodes(m.Context(), flow.Mesh)
		var got []string
		for _, n := range all {
			if n.Error == "" {
				got = append(got, n.Node)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, nodes) {
			return fmt.Sprintf("%+v, %v", all, err)
		}
		return ""
	})
}

// East and north have node credentials, and west shares them.
func TestPeeringWithNodeCredentials(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	t.Parallel()
	m := newUnconnectedWith(t, testbed.Options{Clusters: []string{"east", "west", "north"}, NodeCredentials: true, SharedCredentials: []string{"west"}})
	out, code := run(t, m.bed, "east/node1", "clustermesh", "token", "create", "--socket", m.bed.Internals().Path("east", "node1", "agent.sock"))
	if code == 0 || !strings.Contains(out, "on a machine that runs clustermesh kvstore") {
		t.Errorf("token create at an agent: exit code %d: %s", code, out)
	}
	m.connect("east", "west")
	m.connect("west", "north") // which introduces east
	for _, pair := range [][2]string{{"east", "west"}, {"west", "east"}, {"east", "north"}, {"north", "east"}} {
		m.wantConnected(pair[0], pair[1])
	}
	m.waitBackends(3)
	m.wantFlowsFrom("east", "east/node1", "east/node2", "north/node1", "north/node2", "west/node1", "west/node2")
	m.wantFlowsFrom("west", "east/node1", "east/node2", "north/node1", "north/node2", "west/node1", "west/node2")
	if verdict := m.troubleshoot("west", "east"); verdict != "" {
		t.Error(verdict)
	}
	m.command("east/node1", "clustermesh", "certs", "rotate", "peer", "north")
	backup := filepath.Join(t.TempDir(), "east.json")
	m.command("east/node1", "clustermesh", "kvstore", "backup", backup)
	m.command("east/node1", "clustermesh", "kvstore", "restore", backup)

	stolen := []kvstore.Store{m.copyOfPeer("west", "east"), m.copyOfPeer("north", "east")}
	keys := m.gossipKeys("east")
	r := m.during("east", 100, func() { t.Log(m.command("east/node1", "clustermesh", "node", "revoke", "node2")) })
	m.wantAll(r, nil, "east", "west", "north")
	for _, store := range stolen {
		if _, err := store.Get(t.Context(), identity.ClusterKey); !errors.Is(err, kvstore.ErrDenied) {
			t.Errorf("the revoked node's certificate at a peer: %v", err)
		}
	}
	now := m.gossipKeys("east")
	if len(now) != 1 || now[0] == keys[0] || !slices.Equal(m.gossipKeys("west"), now) || !slices.Equal(m.gossipKeys("north"), now) {
		t.Errorf("gossip keys: before %v, now %v, west %v, north %v", keys, now, m.gossipKeys("west"), m.gossipKeys("north"))
	}
	if text, err := os.ReadFile(m.bed.Internals().Path("east", "node2", "gossip.key")); err != nil || strings.Contains(string(text), m.primaryGossipKey("east")) {
		t.Errorf("the revoked node has the new gossip key, or its file cannot be read: %v", err)
	}
	m.wantFlowsFrom("north", "east/node1", "north/node1", "north/node2", "west/node1", "west/node2")
	m.server("west", "node1", "shop-2") // east's watch must have resumed
	m.eventually("east has the new backend", func() string {
		if backends := m.kernel("east", "node1"); len(backends) < 4 {
			return fmt.Sprint(backends)
		}
		return ""
	})
	m.wantConnected("east", "west")

	m.command("east/node1", "clustermesh", "disconnect", "north")
	m.eventually("north knows", func() string {
		if p := m.peerOf("north", "east"); p == nil || p.State != "left" {
			return fmt.Sprintf("%+v", p)
		}
		return ""
	})
}

func (m *mesh) primaryGossipKey(cluster string) string {
	m.Helper()
	text, err := os.ReadFile(m.bed.Internals().Path(cluster, "node1", "gossip.key"))
	if err != nil {
		m.Fatal(err)
	}
	words := strings.Fields(string(text))
	return words[len(words)-1]
}
