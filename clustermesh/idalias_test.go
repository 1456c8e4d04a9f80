package clustermesh

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// Both clusters have ID 2, and west has the alias ID 200 in east.
func TestRowsHaveTheAliasID(t *testing.T) {
	alias := identity.IDAlias{Real: 2, KnownAs: 201}
	m := newMesh(t, func(cfg *FollowerConfig) {
		east := cfg.Claims.Self()
		east.ID = 2
		cfg.ID, cfg.IDAlias, cfg.Claims = 200, alias, NewClaims(east)
	})
	real := identity.Compose(2, 300)
	local := identity.Compose(200, 300)
	service := tabletest.Shop("west", 2, "100.64.128.9")
	slice := lb.Slice{
		Cluster: "west", ClusterID: 2, Service: service.Name, Slice: "node1", Node: "node1", Incarnation: 1, Sequence: 1,
		Ports:    []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
		Backends: []lb.SliceBackend{{Address: netip.MustParseAddr("10.2.1.7"), Endpoint: "default/pod"}},
	}
	m.putCluster()
	m.putNode(node("node1", "172.29.2.11", "10.2.1.0/24"))
	m.putAddress(address("10.2.1.7", "node1", real))
	m.put(identity.IdentityKey("west", real), identity.EncodeIdentity(identity.Identity{
		Cluster: "west", Number: real, Labels: identity.Labels{"app": "shop", "io.kubernetes.pod.namespace": "default"},
	}))
	m.put(lb.ServiceKey("west", service.Name), lb.EncodeService(service))
	m.put(slice.Key(), lb.EncodeSlice(slice))

	hasIdentity := func(txn statedb.ReadTxn) bool {
		return slices.ContainsFunc(slices.Collect(m.tables.Identities.Objects(txn)),
			func(i identity.Identity) bool { return i.Number == local })
	}
	m.until("the identity has the alias", hasIdentity)
	m.until("the node has the alias", func(txn statedb.ReadTxn) bool {
		return slices.ContainsFunc(slices.Collect(m.tables.Nodes.Objects(txn)),
			func(n identity.Node) bool { return n.ClusterID == 200 && n.IDAlias == alias })
	})
	m.until("the address has the alias", func(txn statedb.ReadTxn) bool {
		return slices.ContainsFunc(slices.Collect(m.tables.Addresses.Objects(txn)),
			func(a identity.Address) bool { return a.ClusterID == 200 && a.Identity == local })
	})
	m.until("the Service and its backend have the alias", func(txn statedb.ReadTxn) bool {
		services := m.tables.ServicesNamed(txn, service.Name)
		backends := slices.Collect(m.tables.Backends.Objects(txn))
		return len(services) == 1 && services[0].ClusterID == 200 && len(backends) == 1 && backends[0].ClusterID == 200
	})

	m.putAddress(address("10.2.1.8", "node1", local))
	m.refused("10.2.1.8", "belongs to cluster")
	m.putAddress(address("10.2.1.9", "node1", identity.Compose(3, 300)))
	m.refused("10.2.1.9", "belongs to cluster 3")

	if err := m.west.Delete(t.Context(), identity.IdentityKey("west", real)); err != nil {
		t.Fatal(err)
	}
	m.until("the identity is gone", func(txn statedb.ReadTxn) bool { return !hasIdentity(txn) })
}
