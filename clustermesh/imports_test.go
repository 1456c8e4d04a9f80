package clustermesh

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/scope"
	"causeway/lb"
	"causeway/policy"
)

// publishNamespace writes a global Service with a backend, a shared policy and the
// labels of a namespace to west's etcd.
func (m *mesh) publishNamespace(namespace string) {
	service := lb.Service{
		Cluster: "west", ClusterID: 2, Name: lb.Name{Namespace: namespace, Name: "shop"}, Global: true, Shared: true,
		Affinity: lb.AffinityNone, ClusterIPs: []netip.Addr{netip.AddrFrom4([4]byte{100, 64, 128, namespace[0]})},
		Ports:    []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, TargetPort: 8080}},
		Selector: map[string]string{"app": "shop"},
	}
	m.put(lb.ServiceKey("west", service.Name), lb.EncodeService(service))
	slice := westSlice(1, "10.2.1.7@node1")
	slice.Service = service.Name
	m.put(lb.SliceKey("west", slice.Service, slice.Slice), lb.EncodeSlice(slice))
	m.putDocument(policy.Ref{Kind: policy.KindNetworkPolicy, Namespace: namespace, Name: "rules"})
	m.putDocument(policy.Ref{Kind: policy.KindNamespace, Name: namespace})
}

func (m *mesh) putDocument(ref policy.Ref) {
	ref.Cluster = "west"
	d := policy.Document{Ref: ref, Share: "*"}
	m.put(policy.ExportPrefix("west")+d.Path(), d.Encode())
}

// untilImported waits for exactly the given Services, backends and documents.
func (m *mesh) untilImported(what string, want ...string) {
	m.t.Helper()
	slices.Sort(want)
	m.until(what, func(txn statedb.ReadTxn) bool {
		var got []string
		for s := range m.tables.Services.Objects(txn) {
			got = append(got, "service "+s.Name.Namespace)
		}
		for b := range m.tables.Backends.Objects(txn) {
			got = append(got, "backend "+b.Service.Namespace)
		}
		for d := range m.tables.Documents.Objects(txn) {
			got = append(got, d.Path())
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func TestImportScopeChangesInPlace(t *testing.T) {
	m := newMesh(t)
	m.putCluster()
	m.putNode(node("node1", "172.29.2.11", "10.2.1.0/24"))
	m.putAddress(address("10.2.1.7", "node1", identity.Compose(2, 300)))
	m.publishNamespace("a")
	m.publishNamespace("b")
	m.putDocument(policy.Ref{Kind: policy.KindCiliumClusterwide, Name: "all"})
	of := func(ns string) []string {
		return []string{"service " + ns, "backend " + ns, "NetworkPolicy/" + ns + "/rules"}
	}
	labels := []string{"Namespace//a", "Namespace//b"}
	clusterwide := []string{policy.KindCiliumClusterwide + "//all"}
	m.untilImported("without a scope", slices.Concat(of("a"), of("b"), labels, clusterwide)...)

	onlyA, err := scope.Only("a")
	if err != nil {
		t.Fatal(err)
	}
	m.follower.SetImport(onlyA)
	m.untilImported("after narrowing", slices.Concat(of("a"), labels)...)

	m.publishNamespace("c")
	labels = append(labels, "Namespace//c")
	m.untilImported("after the peer has added a namespace", slices.Concat(of("a"), labels)...)
	if list := m.refusals.List(); len(list) > 0 {
		t.Errorf("entries outside the scope are no fault, but were rejected: %+v", list)
	}

	m.follower.SetImport(scope.Namespaces{})
	m.untilImported("after widening", slices.Concat(of("a"), of("b"), of("c"), labels, clusterwide)...)
}
