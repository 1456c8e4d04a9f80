package flows

import (
	"context"
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/policy"
)

// Identities, and addresses as east/n1 knows them. West's pod CIDR is the same as
// east's, and has the alias 240.2.0.0/16.
const (
	clientID, otherID, shopID identity.Number = 65800, 65801, 131400

	clientAt, shopAt, serviceAt = "10.1.1.5:40000", "240.2.1.9:8080", "100.64.0.1:80"
)

// node is the collector of east/n1 with its tables.
type node struct {
	testing.TB
	*Collector
	policies fakePolicies
	records  []*flow.Record
}

// fakePolicies returns a policy that is named after the query.
type fakePolicies struct {
	calls   int
	changed time.Time
}

func (p *fakePolicies) Changed() time.Time { return p.changed }

func (p *fakePolicies) Deciding(s policy.Flow, denial policy.Denial, names []string, _ time.Time) []policy.Ref {
	p.calls++
	return []policy.Ref{{Name: fmt.Sprintf("%s-%d-%d-%d-%d%s", s.Direction, s.PodIdentity, s.PeerIdentity, s.Port,
		denial, strings.Join(names, ""))}}
}

func newNode(t testing.TB) *node {
	return newNodeOf(t, identity.Node{PodCIDRs: prefixes("10.1.1.0/24", "fd00:1::/64")},
		identity.Node{PodCIDRs: prefixes("240.2.1.0/24")})
}

// newNodeOf takes the pod CIDRs or node numbers of east/n1 and west/n2.
func newNodeOf(t testing.TB, self, remote identity.Node) *node {
	tables, err := table.NewTables()
	if err != nil {
		t.Fatal(err)
	}
	n := &node{TB: t}
	self.Cluster = "east"
	self.Name = "n1"
	self.Address = netip.MustParseAddr("172.29.1.11")
	self.Local = true
	remote.Cluster = "west"
	remote.Name = "n2"
	remote.Address = netip.MustParseAddr("172.29.2.11")
	n.Collector, err = New(Config{
		Tables: tables, Node: self, Policies: &n.policies, Store: flow.NewStore(flow.StoreConfig{Capacity: 8192}),
		Sink: func(r *flow.Record) { n.records = append(n.records, r) },
	})
	if err != nil {
		t.Fatal(err)
	}
	txn := tables.DB.WriteTxn(tables.Addresses)
	table.PutNodeAddresses(txn, tables, self)
	table.PutNodeAddresses(txn, tables, remote)
	txn.Commit()
	put(n, tables.Peers, table.Peer{
		Name: "west", Aliases: identity.Aliases{{Real: prefixes("10.1.0.0/16")[0], Local: prefixes("240.2.0.0/16")[0]}},
	})
	for number, app := range map[identity.Number]string{clientID: "client", otherID: "other", shopID: "shop"} {
		cluster := map[identity.ClusterID]string{1: "east", 2: "west"}[number.Cluster()]
		put(n, tables.Identities, identity.Identity{
			Cluster: cluster, Number: number, Labels: identity.Labels{"app": app, identity.NamespaceLabel: "default"},
		})
	}
	put(n, tables.Addresses, pod("10.1.1.5", clientID, "client-1", ""))
	put(n, tables.Addresses, pod("fd00:1::5", clientID, "client-1", ""))
	put(n, tables.Addresses, pod("240.2.1.9", shopID, "shop-abc", "Deployment/front"))
	put(n, tables.Frontends, frontendAt(serviceAt, false))
	return n
}

// run must be called in a bubble.
func (n *node) run() {
	ctx, cancel := context.WithCancel(context.Background())
	n.Cleanup(cancel)
	go n.Run(ctx)
	synctest.Wait()
}

func prefixes(texts ...string) (all []netip.Prefix) {
	for _, text := range texts {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

func pod(ip string, n identity.Number, name, workload string) identity.Address {
	a := netip.MustParseAddr(ip)
	row := identity.Address{
		Cluster: "east", Node: "n1", Prefix: netip.PrefixFrom(a, a.BitLen()), Identity: n, Endpoint: "default/" + name,
		Workload: workload,
	}
	if n.Cluster() == 2 {
		row.Cluster = "west"
		row.Node = "n2"
	}
	return row
}

func frontendAt(address string, outside bool) lb.Frontend {
	a := netip.MustParseAddrPort(address)
	return lb.Frontend{
		Address: a.Addr(), Port: a.Port(), Protocol: l4.TCP, Outside: outside,
		ServicePort: lb.PortKey{Service: lb.Name{Namespace: "default", Name: "shop"}},
	}
}

func put[T any](n *node, rows table.Table[T], object T) {
	txn := n.cfg.Tables.DB.WriteTxn(rows)
	defer txn.Commit()
	if _, _, err := rows.Insert(txn, table.NewRow(object)); err != nil {
		n.Fatal(err)
	}
}

func remove[T any](n *node, rows table.Table[T], object T) {
	txn := n.cfg.Tables.DB.WriteTxn(rows)
	defer txn.Commit()
	if err := table.Remove(txn, rows, rows.Key(object)); err != nil {
		n.Fatal(err)
	}
}

func address(text string) netip.AddrPort {
	a, _ := netip.ParseAddrPort(text)
	return a
}

// opened is the client's connection to shop.
func opened() datapath.FlowEvent {
	return datapath.FlowEvent{
		Time: time.Now(), Kind: datapath.FlowOpened, Protocol: 6, Source: address(clientAt),
		Destination:    address(shopAt),
		SourceIdentity: clientID, DestinationIdentity: shopID, Service: address(serviceAt),
	}
}

// record returns the record of opened after a change, or nil.
func (n *node) record(change func(*datapath.FlowEvent)) *flow.Record {
	e := opened()
	change(&e)
	n.forget()
	n.AddEvents([]datapath.FlowEvent{e}, 0)
	return n.first()
}

// recorded takes the lock under which the collector calls its sink.
func (n *node) recorded() []*flow.Record {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.records
}

func (n *node) first() *flow.Record {
	if all := n.recorded(); len(all) > 0 {
		return all[0]
	}
	return nil
}

func (n *node) forget() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.records = nil
}

func (n *node) expect(got any, want string) {
	n.Helper()
	if got := fmt.Sprint(got); got != want {
		n.Errorf("got %q, want %q", got, want)
	}
}

func describe(e flow.End) string {
	text := fmt.Sprintf("%s/%s %s/%s %s/%s %s", e.Cluster, e.Node, e.Namespace, e.Pod, e.WorkloadKind,
		e.Workload, e.Identity)
	if e.Real.IsValid() {
		text += " real " + e.Real.String()
	}
	return text
}

func (n *node) source(at string, id identity.Number, began time.Time) string {
	return describe(n.record(func(e *datapath.FlowEvent) {
		e.Source = address(at)
		e.SourceIdentity = id
		e.Began = began
	}).Source)
}

func TestEndsAreNamed(t *testing.T) {
	n := newNode(t)
	for _, c := range []struct {
		at   string
		id   identity.Number
		want string
	}{
		{clientAt, clientID, "east/n1 default/client-1 /client 65800"},
		{"[fd00:1::5]:1", 0, "east/n1 default/client-1 /client 65800"},
		{shopAt, 0, "west/n2 default/shop-abc Deployment/front 131400 real 10.1.1.9"},
		// A new pod's address is not published yet.
		{"240.2.1.10:1", shopID, "west/n2 default/ Deployment/front 131400 real 10.1.1.10"},
		{"240.2.1.10:1", 0, "west/n2 / /unknown unknown real 10.1.1.10"},
		// The L7 proxy connects on behalf of its node's pod.
		{"10.1.1.1:1", clientID, "east/n1 default/client-1 /client 65800"},
		{"10.1.1.1:1", identity.Ingress, "east/n1 / /ingress ingress"},
		{"10.1.1.1:1", identity.World, "east/n1 / /world world"},
		{"172.29.1.11:1", 0, "east/n1 / /host host"},
		{"192.168.0.7:1", identity.Host, "east/n1 / /host host"},
		{"172.29.2.11:1", identity.RemoteNode, "west/n2 / /remote-node remote-node"},
		{"192.0.2.1:1", 0, "/ / /world world"},
		{"", 0, "/ / /unknown unknown"},
	} {
		n.expect(n.source(c.at, c.id, time.Time{}), c.want)
	}
	spoofed := n.record(func(e *datapath.FlowEvent) {
		e.Kind, e.Reason, e.Source = datapath.FlowDropped, datapath.DropSpoofedAddress, address(shopAt)
	})
	n.expect(describe(spoofed.Source), "east/n1 default/client-1 /client 65800")
}

func TestDeletedPodsAndReusedIPs(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.run()
		addresses := n.cfg.Tables.Addresses
		step := func() time.Time {
			synctest.Wait()
			time.Sleep(time.Millisecond)
			defer time.Sleep(time.Millisecond)
			return time.Now()
		}
		const first, second = "east/n1 default/client-1 /client 65800", "east/n1 default/client-2 /client 65800"
		early := step()
		remove(n, addresses, pod("10.1.1.5", clientID, "client-1", ""))
		step()
		n.expect(n.source(clientAt, clientID, early), first)

		put(n, addresses, pod("10.1.1.5", clientID, "client-2", ""))
		later := step()
		n.expect(n.source(clientAt, clientID, later), second)
		n.expect(n.source(clientAt, clientID, early), first)

		// Another pod takes over without a deletion.
		put(n, addresses, pod("10.1.1.5", otherID, "other-1", ""))
		last := step()
		n.expect(n.source(clientAt, clientID, later), second)
		n.expect(n.source(clientAt, otherID, last), "east/n1 default/other-1 /other 65801")
	})
}

func TestDialedService(t *testing.T) {
	n := newNode(t)
	const nodePort = "172.29.1.11:30080"
	put(n, n.cfg.Tables.Frontends, frontendAt(nodePort, true))
	n.expect(n.record(func(e *datapath.FlowEvent) { e.Service = address(nodePort) }).Service.Address, nodePort)
	n.expect(n.record(func(e *datapath.FlowEvent) { e.Protocol = 17 }).Service == nil, "true")
	proxied := n.record(func(e *datapath.FlowEvent) {
		e.Destination = e.Service
		e.Redirected = true
	})
	n.expect(describe(proxied.Destination)+" "+string(proxied.Verdict),
		"east/ default/ Service/shop unknown redirected")
	remove(n, n.cfg.Tables.Frontends, frontendAt(serviceAt, false))
	n.expect(n.record(func(e *datapath.FlowEvent) { e.Kind = datapath.FlowClosed }).Service.Name, "default/shop")
}

func TestVerdictsAreCachedUntilPoliciesChange(t *testing.T) {
	n := newNode(t)
	verdict := func(v datapath.PolicyVerdict, change func(*datapath.FlowEvent)) string {
		r := n.record(func(e *datapath.FlowEvent) {
			e.Kind = datapath.FlowVerdict
			e.Verdict = v
			change(e)
		})
		return fmt.Sprint(r.Verdict, " ", r.Policies[0].Name, " ", n.policies.calls)
	}
	same := func(*datapath.FlowEvent) {}
	n.expect(verdict(datapath.PolicyDenied, same), "dropped egress-65800-131400-8080-1 1")
	n.expect(verdict(datapath.PolicyDenied, func(e *datapath.FlowEvent) { e.Destination = address("240.2.1.10:8080") }),
		"dropped egress-65800-131400-8080-1 1")
	n.expect(verdict(datapath.PolicyAudited, func(e *datapath.FlowEvent) { e.Ingress = true }),
		"audited ingress-131400-65800-8080-2 2")
	n.expect(verdict(datapath.PolicyAllowed, func(e *datapath.FlowEvent) {
		e.Protocol = 1
		e.ICMPType = 8
	}),
		"forwarded egress-65800-131400-8-0 3")
	n.expect(fmt.Sprint(*n.first().ICMP, n.first().Destination.Port), "{8 0 40000} 0")
	n.policies.changed = time.Now()
	n.expect(verdict(datapath.PolicyDenied, same), "dropped egress-65800-131400-8080-1 4")
}

func TestGuessWorkload(t *testing.T) {
	for pod, want := range map[string]string{
		"shop-v2-7d9f8b6c5-x2k4p": "Deployment/shop-v2", "backup-29975040-x2k4p": "CronJob/backup",
		"logs-x2k4p": "/logs", "db-0": "/db", "my-proxy": "/my-proxy",
	} {
		if name, kind := guessWorkload(pod, nil); kind+"/"+name != want {
			t.Errorf("%s: %s/%s, want %s", pod, kind, name, want)
		}
	}
}

func TestMemoryStaysLevel(t *testing.T) {
	n := newNode(t)
	n.cfg.Sink = func(*flow.Record) {}
	var heap [2]uint64
	for round := range heap {
		for batch := range 50 {
			events := make([]datapath.FlowEvent, 1000)
			for i := range events {
				e := &events[i]
				peer := round*50_000 + batch*1000 + i
				*e = opened()
				e.Source = netip.AddrPortFrom(netip.AddrFrom4([4]byte{
					11, byte(peer >> 16), byte(peer >> 8), byte(peer),
				}), 1)
				e.SourceIdentity = identity.Compose(3, 256) + identity.Number(peer)
				e.Destination = netip.AddrPortFrom(e.Destination.Addr(), uint16(peer))
				if i%2 == 0 {
					e.Kind = datapath.FlowVerdict
					e.Verdict = datapath.PolicyDenied
				}
			}
			n.AddEvents(events, 0)
		}
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		heap[round] = stats.HeapAlloc >> 10
	}
	t.Logf("%d KiB after 50,000 and 100,000 peers", heap)
	if heap[1] > heap[0]+2<<10 || heap[1] > 12<<10 {
		t.Error("the heap grows")
	}
	runtime.KeepAlive(n)
}

// connections returns the three events of each of 100 connections.
func connections() (events []datapath.FlowEvent) {
	for range 100 {
		for _, kind := range []datapath.FlowKind{datapath.FlowOpened, datapath.FlowEstablished, datapath.FlowClosed} {
			e := opened()
			e.Kind = kind
			e.Added.Packets = 1
			events = append(events, e)
		}
	}
	return events
}

func TestOneAllocationPerRecord(t *testing.T) {
	n := newNode(t)
	events := connections()
	n.cfg.Sink = func(*flow.Record) {}
	if per := testing.AllocsPerRun(10, func() { n.AddEvents(events, 0) }) / float64(len(events)); per > 1.1 {
		t.Errorf("%.2f allocations per record", per)
	}
}

// BenchmarkEvent measures an event's path to the store, the graph and a sink.
func BenchmarkEvent(b *testing.B) {
	n := newNode(b)
	events := connections()
	n.cfg.Sink = func(*flow.Record) {}
	b.ReportAllocs()
	b.ResetTimer()
	for left := b.N; left > 0; left -= len(events) {
		n.AddEvents(events[:min(left, len(events))], 0)
	}
}
