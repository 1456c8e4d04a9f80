package services

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/lb"
)

func TestAServiceGivesWayToANodeThatComesLater(t *testing.T) {
	tables := tabletest.New(t)
	claims := clustermesh.NewClaims(identity.ClusterInfo{Name: "east", ID: 1})
	claimWest(t, claims, "172.29.3.0/24")
	_, refusals := startDeriver(t, tables, Guard("east", tables, claims, eastStore))
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "172.29.3.11"))
	tabletest.Until(t, tables, tables.Frontends, "the service has its address", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Frontends) != ""
	})
	tabletest.Put(t, tables, tables.Nodes, identity.Node{
		Cluster: "north", ClusterID: 3, Name: "node1", Address: netip.MustParseAddr("172.29.3.11"),
	})
	tabletest.Until(t, tables, tables.Frontends, "the node has it", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Frontends) == ""
	})
	if list := refusals.List(); len(list) != 1 || !strings.Contains(list[0].Reason, "node north/node1") {
		t.Errorf("refusals are %+v", list)
	}
	tabletest.Remove(t, tables, tables.Nodes, "north/node1")
	tabletest.Until(t, tables, tables.Frontends, "the service has it again", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Frontends) != ""
	})
}

// The backends of a joining cluster are quarantined until traffic has been
// verified in both directions.
func TestJoiningPeersGetNothingNew(t *testing.T) {
	tables := tabletest.New(t)
	startDeriver(t, tables, nil)
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2, Joining: true})
	tabletest.Put(t, tables, tables.Nodes, identity.Node{
		Cluster: "west", ClusterID: 2, Name: "node1", Address: netip.MustParseAddr("172.29.2.11"),
	})
	tabletest.Put(t, tables, tables.Services,
		tabletest.Shop("east", 1, "100.64.64.9"),
		tabletest.Shop("west", 2, "100.64.128.9"))
	tabletest.Put(t, tables, tables.Backends,
		tabletest.At(tabletest.Backend("east", 1, "10.1.1.2"), "node1"),
		tabletest.At(tabletest.Backend("west", 2, "10.2.1.2"), "node1"))
	quarantined := func(want int) func(statedb.ReadTxn) bool {
		return func(txn statedb.ReadTxn) bool {
			n := 0
			for row := range tables.Targets.All(txn) {
				if row.Object.Quarantined {
					n++
				}
			}
			return tables.Targets.NumObjects(txn) == 2 && n == want
		}
	}
	tabletest.Until(t, tables, tables.Targets, "the joining cluster's backend is out of service", quarantined(1))
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2})
	tabletest.Until(t, tables, tables.Targets, "it is in service once the cluster is connected", quarantined(0))
}

func TestRoutesFollowTheServices(t *testing.T) {
	tables := tabletest.New(t)
	_, refusals := startDeriver(t, tables, nil)
	say := func(retries string) {
		t.Helper()
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "100.64.64.9", func(s *lb.Service) {
			s.Annotations = map[string]string{lb.AnnotationL7: "enabled", lb.AnnotationL7Retries: retries}
		}))
	}
	routed := func(retries int) func(statedb.ReadTxn) bool {
		return func(txn statedb.ReadTxn) bool {
			routes := tables.RoutesOf(txn, lb.Name{Namespace: "default", Name: "shop"})
			for row := range tables.Frontends.All(txn) {
				if row.Object.L7 != (len(routes) > 0) {
					t.Errorf("frontend %+v with routes %+v", row.Object, routes)
				}
			}
			if retries < 0 {
				return len(routes) == 0
			}
			return len(routes) > 0 && routes[0].Object.Options.Retries == retries
		}
	}
	say("3")
	tabletest.Until(t, tables, tables.Routes, "it is balanced at L7", routed(3))
	say("4")
	tabletest.Until(t, tables, tables.Routes, "it is balanced as it says now", routed(4))
	say("lots")
	tabletest.Until(t, tables, tables.Routes, "what can't be followed is balanced at L4", routed(-1))
	if list := refusals.List(); tabletest.Keys(tables.DB.ReadTxn(), tables.Frontends) == "" || len(list) != 1 ||
		list[0].Cluster != "west" || !strings.Contains(list[0].Reason, `has the value "lots"`) {
		t.Errorf("refusals are %+v", list)
	}
	say("5")
	tabletest.Until(t, tables, tables.Routes, "it is balanced at L7 again", routed(5))
	if list := refusals.List(); len(list) != 0 {
		t.Errorf("refusals are %+v", list)
	}
	tabletest.Remove(t, tables, tables.Services, "west/default/shop")
	tabletest.Until(t, tables, tables.Routes, "it is gone", routed(-1))
}

func TestRunOnlyLeavesOtherServicesToRun(t *testing.T) {
	tables := tabletest.New(t)
	b := New(tables, eastNode, nil, table.NewRefusals())
	shop := tabletest.Shop("east", 1, "100.64.64.9")
	other := tabletest.Shop("east", 1, "100.64.64.10", func(s *lb.Service) { s.Name.Name = "other" })
	tabletest.Put(t, tables, tables.Services, shop, other)
	// until runs the deriver until a service has the only frontend, and targets are in place.
	until := func(run func(context.Context) error, name lb.Name, targets int) {
		t.Helper()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		ended := make(chan error, 1)
		go func() { ended <- run(ctx) }()
		tabletest.Until(t, tables, tables.Frontends, name.Name+" is served", func(txn statedb.ReadTxn) bool {
			all := slices.Collect(tables.Frontends.Objects(txn))
			return len(all) == 1 && all[0].ServicePort.Service == name
		})
		if targets > 0 {
			tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.2"))
		}
		tabletest.Until(t, tables, tables.Targets, "it has its targets", func(txn statedb.ReadTxn) bool {
			return tables.Targets.NumObjects(txn) == targets
		})
		stop()
		if err := <-ended; err != nil {
			t.Fatal(err)
		}
	}
	until(func(ctx context.Context) error { return b.RunOnly(ctx, shop.Name) }, shop.Name, 1)
	tabletest.Remove(t, tables, tables.Services, "east/default/shop")
	until(b.Run, other.Name, 0)
}

func TestRefusedFrontendsAreRememberedOnce(t *testing.T) {
	tables := tabletest.New(t)
	b := New(tables, eastNode, nil, table.NewRefusals())
	loser := tabletest.Shop("west", 2, "100.64.64.9", func(s *lb.Service) { s.Name.Name = "other" })
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"), loser)
	txn := tables.DB.WriteTxn(tables.Frontends, tables.Routes, tables.Targets)
	defer txn.Abort()
	for range 1000 {
		for _, name := range []lb.Name{loser.Name, {Namespace: "default", Name: "shop"}} {
			if err := b.syncService(txn, name); err != nil {
				t.Fatal(err)
			}
		}
	}
	if n := len(b.frontends.rejected[loser.Name]); n != 1 {
		t.Errorf("one refusal is remembered %d times", n)
	}
}

var eastNode = identity.Node{Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11")}

// waitDerived waits until the deriver has processed the current tables.
func waitDerived(t *testing.T, b *Deriver) {
	t.Helper()
	done := make(chan struct{})
	b.After(t.Context(), func() { close(done) })
	select {
	case <-done:
	case <-time.After(tabletest.Timeout):
		t.Fatalf("nothing was derived within %s", tabletest.Timeout)
	}
}

// Ready backends are preferred, then terminating ones on live nodes, then those
// on dead nodes.
func TestWhoGetsConnections(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	at := func(ip, node string, terminating bool) lb.Backend {
		backend := tabletest.Backend("east", 1, ip)
		backend.Node = node
		backend.Terminating = terminating
		return backend
	}
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.ExternalLocal = true
	}))
	tabletest.Put(t, tables, tables.Backends,
		at("10.1.1.1", "node1", false),
		at("10.1.2.2", "node2", false),
		at("10.1.3.3", "", false))
	for _, step := range []struct {
		what   string
		change func()
		want   string // the active targets among all backends, and among the node's own
	}{
		{"all are ready", func() {}, "10.1.1.1 10.1.2.2 10.1.3.3, 10.1.1.1"},
		{"one terminates", func() { tabletest.Put(t, tables, tables.Backends, at("10.1.1.1", "node1", true)) }, "10.1.2.2 10.1.3.3, 10.1.1.1"},
		{"its node dies", func() { tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("east", "node1", true)) }, "10.1.2.2 10.1.3.3, "},
		{"its node is back", func() { tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("east", "node1", false)) }, "10.1.2.2 10.1.3.3, 10.1.1.1"},
		{"the next one terminates", func() { tabletest.Put(t, tables, tables.Backends, at("10.1.3.3", "", true)) }, "10.1.2.2, 10.1.1.1"},
		{"the last one's node dies", func() { tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("east", "node2", true)) }, "10.1.1.1 10.1.3.3, 10.1.1.1"},
		{"one comes on a living node", func() { tabletest.Put(t, tables, tables.Backends, at("10.1.1.4", "node1", false)) }, "10.1.1.4, 10.1.1.4"},
		{"and terminates", func() { tabletest.Put(t, tables, tables.Backends, at("10.1.1.4", "node1", true)) }, "10.1.1.1 10.1.1.4 10.1.3.3, 10.1.1.1 10.1.1.4"},
		{"and is gone", func() { tabletest.Remove(t, tables, tables.Backends, table.BackendKey(at("10.1.1.4", "", false))) }, "10.1.1.1 10.1.3.3, 10.1.1.1"},
		{"the dead node is back", func() { tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("east", "node2", false)) }, "10.1.2.2, 10.1.1.1"},
		{"its backend is gone", func() { tabletest.Remove(t, tables, tables.Backends, table.BackendKey(at("10.1.2.2", "", false))) }, "10.1.1.1 10.1.3.3, 10.1.1.1"},
		{"all nodes are dead", func() {
			tabletest.Put(t, tables, tables.Liveness,
				tabletest.Dead("east", "node1", true),
				tabletest.Dead("east", "", true))
		}, ", "},
	} {
		step.change()
		waitDerived(t, b)
		var all, own []string
		for _, row := range tables.TargetsOf(tables.DB.ReadTxn(), lb.Name{Namespace: "default", Name: "shop"}) {
			switch x := row.Object; {
			case x.Quarantined:
			case x.Port.NodeLocal:
				own = append(own, x.Address.String())
			default:
				all = append(all, x.Address.String())
			}
		}
		slices.Sort(all)
		slices.Sort(own)
		if got := strings.Join(all, " ") + ", " + strings.Join(own, " "); got != step.want {
			t.Errorf("%s: active are %s, want %s", step.what, got, step.want)
		}
	}
}

// TestStandingsFollowAnyHistory compares the active targets with a reference
// implementation after random changes to backends, nodes, peers and drains.
func TestStandingsFollowAnyHistory(t *testing.T) {
	random := rand.New(rand.NewPCG(5, 6))
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	clusters := []string{"east", "west"}
	nodes := []string{"node1", "node2", ""}
	zone := "a"
	zones := []string{"a", "b"}
	b.SetZone(zone)
	down := map[identity.NodeName]bool{}
	tabletest.Put(t, tables, tables.Services,
		tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) { s.InternalLocal = true }),
		tabletest.Shop("west", 2, "100.64.128.9"))
	tabletest.Put(t, tables, tables.Nodes,
		identity.Node{Cluster: "west", ClusterID: 2, Name: "node1"},
		identity.Node{Cluster: "west", ClusterID: 2, Name: "node2"})
	joining := false
	drained := map[string]bool{}
	for step := range 2000 {
		id := 1 + random.IntN(2)
		cluster := clusters[id-1]
		node := nodes[random.IntN(3)]
		x := tabletest.Backend(cluster, uint8(id), netip.AddrFrom4([4]byte{
			10, byte(id), 1, byte(random.IntN(4)),
		}).String())
		switch what := random.IntN(14); {
		case what < 5:
			x.Node, x.Terminating = node, random.IntN(3) == 0
			if cluster == "east" && random.IntN(8) > 0 {
				x.Hints = &lb.Hints{Zones: zones[random.IntN(2):]}
				if random.IntN(3) > 0 {
					x.Hints.Nodes = nodes[random.IntN(2):2]
				}
			}
			tabletest.Put(t, tables, tables.Backends, x)
		case what < 8:
			tabletest.Remove(t, tables, tables.Backends, table.BackendKey(x))
		case what < 10 && node != "":
			name := identity.NodeName{Cluster: cluster, Node: node}
			down[name] = !down[name]
			tabletest.Put(t, tables, tables.Liveness, tabletest.Dead(cluster, node, down[name]))
		case what == 9:
			zone = zones[random.IntN(2)]
			b.SetZone(zone)
		case what == 10:
			joining = !joining
			tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2, Joining: joining})
		case what > 11:
			drained[cluster] = !drained[cluster]
			tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: cluster, Drained: drained[cluster]})
		default: // Derive the whole service again.
			global := random.IntN(3) > 0
			tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
				s.InternalLocal = random.IntN(2) == 0
				s.Global = global
				s.Shared = global
			}))
		}
		if random.IntN(3) > 0 {
			continue // Batch several changes.
		}
		waitDerived(t, b)
		txn := tables.DB.ReadTxn()
		isDown := func(x lb.Target) bool {
			return down[identity.NodeName{Cluster: x.Cluster, Node: x.Node}] || (joining && x.Cluster == "west")
		}
		isDrained := func(x lb.Target) bool {
			return drained[x.Cluster] && !x.Port.NodeLocal && b.View(txn, x.Port.Service).Of(x.Cluster).Global
		}
		ready := map[lb.PortKey]bool{}
		undrained := map[lb.PortKey]bool{}
		for row := range tables.Targets.All(txn) {
			x := row.Object
			ready[x.Port] = ready[x.Port] || (!x.Terminating && !isDown(x))
			undrained[x.Port] = undrained[x.Port] || (!x.Terminating && !isDown(x) && !isDrained(x))
		}
		for row := range tables.Targets.All(txn) {
			x := row.Object
			want := isDown(x) || (x.Terminating && ready[x.Port]) || (isDrained(x) && undrained[x.Port])
			if x.Quarantined != want || x.NodeDown != isDown(x) || x.Drained != isDrained(x) {
				t.Fatalf("step %d: %+v, want quarantined: %v", step, x, want)
			}
		}
		near := kubeProxyNear(tables, func(x lb.Backend) bool {
			return !x.Terminating && !down[identity.NodeName{Cluster: x.Cluster, Node: x.Node}]
		}, zone)
		for row := range tables.Frontends.All(txn) {
			if x := row.Object.ServicePort; x.Near != near && !x.NodeLocal {
				t.Fatalf("step %d: frontend %+v leads to %s, want the part %q", step, row.Object.FrontendKey, x, near)
			}
		}
	}
	for row := range tables.Services.All(tables.DB.ReadTxn()) {
		tabletest.Remove(t, tables, tables.Services, tables.Services.Key(row.Object))
	}
	waitDerived(t, b)
	if len(b.targets.tiers)+len(b.targets.hints)+len(b.targets.near) != 0 {
		t.Errorf("remembered of ports without targets: %v, %v, %v", b.targets.tiers, b.targets.hints, b.targets.near)
	}
}

// kubeProxyNear applies kube-proxy's topology rule to the local cluster's
// backends, as seen from eastNode.
func kubeProxyNear(tables *table.Tables, ready func(lb.Backend) bool, zone string) lb.Near {
	all := map[lb.Near]bool{lb.SameNode: true, lb.SameZone: true}
	some := map[lb.Near]bool{}
	for row := range tables.Backends.All(tables.DB.ReadTxn()) {
		if x := row.Object; x.Cluster == "east" && ready(x) {
			hints := x.Hints
			if hints == nil {
				return lb.Anywhere
			}
			all[lb.SameNode] = all[lb.SameNode] && len(hints.Nodes) > 0
			some[lb.SameNode] = some[lb.SameNode] || slices.Contains(hints.Nodes, eastNode.Name)
			some[lb.SameZone] = some[lb.SameZone] || slices.Contains(hints.Zones, zone)
		}
	}
	for _, near := range []lb.Near{lb.SameNode, lb.SameZone} {
		if all[near] && some[near] {
			return near
		}
	}
	return lb.Anywhere
}

// The cost does not depend on the size of the service.
func TestATerminatingBackendChangesItsOwnTargetAlone(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
	var all []lb.Backend
	for i := range 1000 {
		all = append(all, tabletest.Backend("east", 1, netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}).String()))
	}
	tabletest.Put(t, tables, tables.Backends, all...)
	waitDerived(t, b)
	before := tables.Targets.Revision(tables.DB.ReadTxn())
	all[7].Terminating = true
	tabletest.Put(t, tables, tables.Backends, all[7])
	waitDerived(t, b)
	changed := 0
	for _, revision := range tables.Targets.All(tables.DB.ReadTxn()) {
		if revision > before {
			changed++
		}
	}
	if changed != 1 {
		t.Errorf("%d targets were written, want 1", changed)
	}
}

func TestProblemsOfAServiceAreShown(t *testing.T) {
	tables := tabletest.New(t)
	b, refusals := startDeriver(t, tables, nil)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.ExternalLocal = true
		s.Annotations = map[string]string{lb.AnnotationL7: "enabled", lb.AnnotationL7External: "true"}
	}))
	waitDerived(t, b)
	if list := refusals.List(); len(list) != 1 || !strings.Contains(list[0].Key,
		"external clients of service default/shop") || !strings.Contains(list[0].Reason, lb.AnnotationL7External) {
		t.Errorf("refusals are %+v", list)
	}
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.ExternalLocal = true
	}))
	waitDerived(t, b)
	if list := refusals.List(); len(list) != 0 {
		t.Errorf("refusals are %+v", list)
	}
}

// Node ports are served on the node's address, with one row for local clients
// and one for external ones.
func TestNodePortsAreThisNodes(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.Ports[0].NodePort = 30080
	}))
	waitDerived(t, b)
	want := "100.64.64.9:80/TCP 172.29.1.11:30080/TCP 172.29.1.11:30080/TCP/outside"
	if got := tabletest.Keys(tables.DB.ReadTxn(), tables.Frontends); got != want {
		t.Errorf("frontends are %s, want %s", got, want)
	}
}

// A local slice and a peer list the same pod, and add and remove it in any order.
func TestAddressListedByTwoClusters(t *testing.T) {
	for _, peer := range []string{"asia", "west"} { // sorts before and after east
		tables := tabletest.New(t)
		b, _ := startDeriver(t, tables, nil)
		tabletest.Put(t, tables, tables.Services,
			tabletest.Shop("east", 1, "100.64.64.9"),
			tabletest.Shop(peer, 2, "100.64.128.9"))
		backends := []lb.Backend{tabletest.Backend("east", 1, "10.2.1.2"), tabletest.Backend(peer, 2, "10.2.1.2")}
		var listed [2]bool
		random := rand.New(rand.NewPCG(1, 2))
		for step := range 100 {
			i := random.IntN(2)
			listed[i] = !listed[i]
			if listed[i] {
				tabletest.Put(t, tables, tables.Backends, backends[i])
			} else {
				tabletest.Remove(t, tables, tables.Backends, table.BackendKey(backends[i]))
			}
			if random.IntN(4) == 0 {
				b.Recheck()
			}
			waitDerived(t, b)
			var got, want string
			for i, backend := range backends {
				if listed[i] {
					want = backend.Cluster
				}
			}
			for row := range tables.Targets.All(tables.DB.ReadTxn()) {
				got += row.Object.Cluster
			}
			if got != want {
				t.Fatalf("step %d, listed by east and %s: %v: the target belongs to %q, want %q",
					step, peer, listed, got, want)
			}
		}
	}
}

// The deriver treats host ports as node ports.
func TestServicesCannotTakeOverReservedPorts(t *testing.T) {
	for name, claim := range map[string]func(*lb.Service){
		"external IP": func(s *lb.Service) {
			s.ExternalIPs = []netip.Addr{eastNode.Address}
			s.Ports[0].Port = 7967
		},
		"node port": func(s *lb.Service) { s.Ports[0].NodePort = 7967 },
	} {
		for _, port := range []uint16{7967, 7968} {
			tables := tabletest.New(t)
			b := New(tables, eastNode, nil, table.NewRefusals())
			b.Reserve([]netip.AddrPort{netip.AddrPortFrom(eastNode.Address, port)})
			tabletest.Run(t, b.Run)
			tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", claim))
			waitDerived(t, b)
			frontends := tabletest.Keys(tables.DB.ReadTxn(), tables.Frontends)
			rejected := port == 7967
			if strings.Contains(frontends, "172.29.1.11:7967") == rejected ||
				!strings.Contains(frontends, "100.64.64.9") || (len(b.frontends.refusals.List()) > 0) != rejected {
				t.Errorf("%s, with port %d reserved: frontends %s; rejections %+v",
					name, port, frontends, b.frontends.refusals.List())
			}
		}
	}
}
