package e2e

import (
	"fmt"
	"slices"
	"testing"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"github.com/vishvananda/netlink"
)

// A peer's etcd changes its address, as when its members' nodes are replaced.
func TestStoreMoves(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	m := newMeshOf(t, testbed.Options{Nodes: 1})
	before := m.kernel("east", "node1")
	var url string
	r := m.during("east", 100, func() {
		url = m.moveEtcd("west")
		m.eventually("east finds the store", func() string {
			if p := m.peerOf("east", "west"); !slices.Equal(p.StoreEndpoints, []string{url}) {
				return fmt.Sprint(p.StoreEndpoints)
			}
			return ""
		})
		m.wantConnected("east", "west")
	})
	m.wantAll(r, nil, "east", "west")
	if after := m.kernel("east", "node1"); !slices.Equal(after, before) {
		t.Errorf("the backends were %q, and are %q", before, after)
	}
	m.server("west", "node1", "later")
	m.waitBackends(3)
}

// moveEtcd restarts a cluster's etcd at the next address, and reconfigures its
// agents.
func (m *mesh) moveEtcd(cluster string) (url string) {
	m.Helper()
	store := testbed.Victim{Kind: "kvstore", Cluster: cluster}
	m.kill(store)
	err := m.bed.Internals().Update(m.Context(), func(s *testbed.State) error {
		c, err := clusterOf(s, cluster)
		if err != nil {
			return err
		}
		c.KVStore.Address = c.KVStore.Address.Next()
		url = "https://" + plan.KVStoreEndpoint(c.KVStore.Address)
		return host.WithHandle(m.bed.Internals().KVStoreNS(cluster), func(h *netlink.Handle) error {
			link, err := h.LinkByName("eth0")
			if err != nil {
				return err
			}
			return h.AddrAdd(link, &netlink.Addr{IPNet: netlink.NewIPNet(c.KVStore.Address.AsSlice())})
		})
	})
	if err != nil {
		m.Fatal(err)
	}
	m.start(store)
	for _, node := range m.nodesOf(cluster) {
		m.configure(identity.NodeName{Cluster: cluster, Node: node}, func(c *agent.Config) {
			c.KVStore.Endpoints = []string{url}
			c.Peering.StoreEndpoints = nil
		})
	}
	return url
}
