package exports

import (
	"maps"
	"net/netip"
	"sync"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/internal/scope"
	"causeway/lb"
)

// fakeKernel has the exports of the clusters that are limited.
type fakeKernel struct {
	mu      sync.Mutex
	exports map[identity.ClusterID]datapath.Exports
	hidden  []identity.Endpoint
	open    datapath.Exports
}

func (k *fakeKernel) SetOpenPorts(ports datapath.Exports, _ bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.open = ports
	return nil
}

func (k *fakeKernel) opens(want datapath.Exports) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return maps.Equal(k.open, want)
}

func (k *fakeKernel) Limit(id identity.ClusterID, _ uint64, exports datapath.Exports, _ bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.exports[id] = exports
	return nil
}

func (k *fakeKernel) Lift(id identity.ClusterID) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.exports, id)
	return nil
}

func (k *fakeKernel) Prune(func(identity.ClusterID) bool) (bool, error) { return false, nil }

func (k *fakeKernel) SetHidden(pods []identity.Endpoint, _ bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.hidden = pods
	return nil
}

func (k *fakeKernel) hidesOnly(name string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.hidden) == 1 && k.hidden[0].Name == name
}

// has reports whether a cluster reaches exactly want. Nil stands for everything.
func (k *fakeKernel) has(id identity.ClusterID, want datapath.Exports) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	got, limited := k.exports[id]
	return limited == (want != nil) && maps.Equal(got, want)
}

func put[T any](t *testing.T, tables *table.Tables, rows table.Table[T], objects ...T) {
	t.Helper()
	txn := tables.DB.WriteTxn(rows)
	defer txn.Abort()
	for _, object := range objects {
		if _, err := table.Put(txn, rows, object, table.Equal); err != nil {
			t.Fatal(err)
		}
	}
	txn.Commit()
}

func set(all ...datapath.Export) datapath.Exports {
	s := datapath.Exports{}
	for _, e := range all {
		s[e] = struct{}{}
	}
	return s
}

func exporting(t *testing.T, namespace string) table.Peer {
	t.Helper()
	only, err := scope.Only(namespace)
	if err != nil {
		t.Fatal(err)
	}
	return table.Peer{Name: "west", ID: 2, Scope: scope.Scope{Export: only}}
}

func identityIn(cluster string, n identity.Number, namespace string) identity.Identity {
	return identity.Identity{Cluster: cluster, Number: n, Labels: identity.Labels{identity.NamespaceLabel: namespace}}
}

func TestKeeperFollowsScopesAndRows(t *testing.T) {
	tables := tabletest.New(t)
	kernel := &fakeKernel{exports: map[identity.ClusterID]datapath.Exports{}}
	node := identity.Node{Cluster: "east", Name: "node1", Address: netip.MustParseAddr("172.29.1.11")}
	keeper := New(Config{
		Tables: tables, Node: node, Kernel: kernel, Complete: closedChannel(),
		Gone: func(identity.ClusterID) bool { return false },
	})
	await := func(what string, want datapath.Exports) {
		t.Helper()
		testenv.Eventually(t, what, func() bool { return kernel.has(2, want) })
	}
	shop := identity.Compose(1, 300)
	vault := identity.Compose(1, 301)
	put(t, tables, tables.Identities, identityIn("east", shop, "shop"), identityIn("east", vault, "vault"),
		identityIn("west", identity.Compose(2, 301), "shop"))
	service := func(namespace string, nodePort uint16) lb.Service {
		return lb.Service{
			Cluster: "east", Name: lb.Name{Namespace: namespace, Name: "web"}, Global: true, Shared: true,
			Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80, NodePort: nodePort}},
		}
	}
	put(t, tables, tables.Services, service("shop", 30000), service("vault", 30001))
	backend := func(ip string, port uint16) lb.Backend {
		return lb.Backend{
			Cluster: "east", Service: lb.Name{Namespace: "shop", Name: "web"}, Address: netip.MustParseAddr(ip),
			Slice: "a", Endpoint: "shop/dns", Ports: []lb.BackendPort{{Protocol: l4.UDP, Port: port}},
		}
	}
	manual := backend("172.29.1.11", 22)
	manual.Slice = "manual"
	manual.Endpoint = ""
	put(t, tables, tables.Backends, manual, backend("172.29.1.11", 53), backend("172.29.1.12", 54))

	peer := exporting(t, "shop")
	put(t, tables, tables.Peers, peer)
	if err := keeper.Guard(peer); err != nil || !kernel.has(2, set()) {
		t.Fatalf("Guard = %v, and must limit the peer before Run does", err)
	}
	tabletest.Run(t, keeper.Run)
	want := set(datapath.ExportPods(shop), datapath.ExportPort(l4.TCP, 30000), datapath.ExportPort(l4.UDP, 53))
	await("shop is exported", want)

	added := identity.Compose(1, 302)
	put(t, tables, tables.Endpoints, identity.Endpoint{Namespace: "shop", Name: "new", Identity: added})
	want[datapath.ExportPods(added)] = struct{}{}
	await("a new pod is exported before etcd lists its identity", want)

	put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2})
	await("the scope is lifted", nil)
	put(t, tables, tables.Peers, exporting(t, "vault"))
	await("only vault is exported", set(datapath.ExportPods(vault), datapath.ExportPort(l4.TCP, 30001)))
	put(t, tables, tables.Endpoints, identity.Endpoint{Namespace: "vault", Name: "open", Identity: vault})
	testenv.Eventually(t, "only the pod in shop avoids the peer's backends", func() bool { return kernel.hidesOnly("new") })
}

func TestKeeperOpensOnlyWhatTheMeshServes(t *testing.T) {
	tables := tabletest.New(t)
	kernel := &fakeKernel{exports: map[identity.ClusterID]datapath.Exports{}}
	node := identity.Node{Cluster: "east", Name: "node1", Address: netip.MustParseAddr("172.29.1.11"), Chained: true}
	keeper := New(Config{
		Tables: tables, Node: node, Kernel: kernel, AgentPorts: []uint16{7956}, Complete: closedChannel(),
		Gone: func(identity.ClusterID) bool { return false },
		HostPorts: func(attached []identity.Endpoint) []HostPort {
			ports := []HostPort{
				{Namespace: "shop", Protocol: l4.UDP, Port: 53},
				{Namespace: "shop", Protocol: l4.TCP, Port: 10250, Address: netip.MustParseAddr("127.0.0.1")},
			}
			for _, ep := range attached {
				ports = append(ports, HostPort{Namespace: ep.Namespace, Protocol: l4.TCP, Port: 443})
			}
			return ports
		},
	})
	await := func(what string, ports ...uint16) {
		t.Helper()
		want := set(datapath.ExportPort(l4.UDP, 53), datapath.ExportPort(l4.UDP, 7956), datapath.ExportPort(l4.TCP, 7956))
		for _, port := range ports {
			want[datapath.ExportPort(l4.TCP, port)] = struct{}{}
		}
		testenv.Eventually(t, what, func() bool { return kernel.opens(want) })
	}

	name := lb.Name{Namespace: "shop", Name: "exporter"}
	service := lb.Service{
		Cluster: "east", Name: name, ExternalIPs: []netip.Addr{node.Address},
		Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80, NodePort: 30000}},
	}
	backend := lb.Backend{
		Cluster: "east", Service: name, Address: node.Address, Slice: "a", Endpoint: "shop/exporter",
		Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 9100}},
	}
	withoutSandbox := lb.Service{
		Cluster: "east", Name: lb.Name{Namespace: "shop", Name: "host-ports.pending"}, ExternalLocal: true,
		Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 22, NodePort: 22}},
	}
	put(t, tables, tables.Services, service, withoutSandbox)
	put(t, tables, tables.Backends, backend)
	tabletest.Run(t, keeper.Run)
	put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2})
	await("the backend of a local Service stays closed", 80, 30000)

	service.Global = true
	service.Shared = true
	put(t, tables, tables.Services, service)
	await("a shared backend is open", 80, 30000, 9100)

	service.Shared = false
	put(t, tables, tables.Services, service)
	await("it is closed again", 80, 30000)

	put(t, tables, tables.Endpoints, identity.Endpoint{Namespace: "shop", Name: "starting"})
	await("a host port is open once its pod has a sandbox", 80, 443, 30000)
}

// closedChannel stands for a condition that holds from the start.
func closedChannel() <-chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}
