package external

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
)

var (
	ip       = netip.MustParseAddr
	db       = lb.Name{Namespace: "shop", Name: "db"}
	postgres = []lb.BackendPort{{Protocol: l4.TCP, Port: 5432}}
)

func cidrs(list string) (all []netip.Prefix) {
	for text := range strings.FieldsSeq(list) {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

func backend(address string) lb.Backend {
	return lb.Backend{Cluster: "east", Service: db, Slice: "db", Address: ip(address), Ports: postgres}
}

func write[T any](t *table.Tables, rows table.Table[T], row T, gone bool) {
	txn := t.DB.WriteTxn(rows)
	defer txn.Commit()
	if gone {
		_ = table.Remove(txn, rows, rows.Key(row))
	} else {
		_, _ = table.Put(txn, rows, row, table.Equal)
	}
}

// fakeCluster runs a Supervisor per node, without a kernel or a network.
type fakeCluster struct {
	nodes []*fakeNode
	mu    sync.Mutex
}

// fakeNode's other fields are guarded by the cluster's mu.
type fakeNode struct {
	*Directory
	cluster     *fakeCluster
	held        map[string]identity.Endpoint
	last        netip.Addr
	cutOff      bool
	connections int
}

// newCluster has the nodes 10.0.0.1 and up, each with the host-network pod shop/host.
func newCluster(t *testing.T, nodes int, allowed string) *fakeCluster {
	c := &fakeCluster{}
	info := identity.ClusterInfo{Name: "east", PodCIDRs: cidrs("10.1.0.0/16"), ServiceCIDRs: cidrs("10.96.0.0/16")}
	for i := 1; i <= nodes; i++ {
		tables, err := table.NewTables()
		if err != nil {
			t.Fatal(err)
		}
		node := identity.Node{
			Cluster: "east", Name: fmt.Sprint("node", i), Address: ip(fmt.Sprint("10.0.0.", i)),
			PodCIDRs: cidrs(fmt.Sprintf("10.1.%d.0/24", i)),
		}
		c.nodes = append(c.nodes, &fakeNode{
			cluster: c, held: map[string]identity.Endpoint{}, last: node.PodSide(), Directory: &Directory{
				Tables: tables, Cluster: info, Node: node, Kubernetes: true, Allowed: cidrs(allowed),
				Claims:  clustermesh.NewClaims(info),
				StoreAt: func(a netip.Addr) (string, bool) { return "east", a == ip("10.0.0.200") },
			},
		})
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, n := range c.nodes {
		for _, other := range c.nodes {
			write(n.Tables, n.Tables.Nodes, other.Node, false)
			write(n.Tables, n.Tables.Addresses, identity.Address{
				Cluster: "east", Node: other.Node.Name, Prefix: netip.PrefixFrom(other.Node.Address, 32), Identity: identity.RemoteNode,
			}, false)
		}
		write(n.Tables, n.Tables.Services, lb.Service{Cluster: "east", Name: db, Shared: true, ExternalIPs: []netip.Addr{ip("10.0.0.201")}}, false)
		k := NewSupervisor(Config{
			Directory: n.Directory, Pods: n, Complete: closedChannel(), Log: slog.New(slog.DiscardHandler),
			HostPod: hostPod, Probe: n.probe,
			Connections: func(identity.Endpoint) (open int, _ error) {
				c.locked(func() { open = n.connections })
				return open, nil
			},
		})
		running.Go(func() { _ = k.Run(t.Context()) })
	}
	return c
}

func hostPod(b lb.Backend) (identity.Labels, []lb.BackendPort, bool) {
	if b.Endpoint != "shop/host" {
		return nil, nil, false
	}
	return nil, postgres, true
}

func (c *fakeCluster) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *fakeCluster) list(b lb.Backend, gone bool) {
	for _, n := range c.nodes {
		write(n.Tables, n.Tables.Backends, b, gone)
	}
}

// holders returns the nodes that have a forwarder after some time.
func (c *fakeCluster) holders(after time.Duration) []*fakeNode {
	time.Sleep(after)
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *fakeNode) bool { return len(n.Forwarders()) == 0 })
}

func (c *fakeCluster) published(b lb.Backend) ([]lb.Backend, error) {
	d := c.nodes[0].Directory
	return d.Forwarders(d.Tables.DB.ReadTxn(), b)
}

func (n *fakeNode) probe(context.Context, identity.Endpoint, netip.AddrPort) (err error) {
	n.cluster.locked(func() {
		if n.cutOff {
			err = syscall.EHOSTUNREACH
		}
	})
	return err
}

func (n *fakeNode) announce(ep identity.Endpoint, gone bool) {
	write(n.Tables, n.Tables.Endpoints, ep, gone)
	for _, to := range n.cluster.nodes {
		write(to.Tables, to.Tables.Addresses, identity.Address{
			Cluster: "east", Node: n.Node.Name, Prefix: netip.PrefixFrom(ep.Address, 32), Identity: 1<<16 | 1000,
			Endpoint: ep.ID(), Forwarding: ep.Forwarding(),
		}, gone)
	}
}

func (n *fakeNode) PutForwarder(_ context.Context, ep identity.Endpoint) (identity.Endpoint, error) {
	n.cluster.locked(func() {
		ep.Forwarder, ep.Address = 1, n.held[ep.ID()].Address
		if !ep.Address.IsValid() {
			n.last = n.last.Next()
			ep.Address = n.last
		}
		n.held[ep.ID()] = ep
		n.announce(ep, false)
	})
	return ep, nil
}

func (n *fakeNode) DeleteForwarder(_ context.Context, id string) error {
	n.cluster.locked(func() {
		n.announce(n.held[id], true)
		delete(n.held, id)
	})
	return nil
}

func (n *fakeNode) Forwarders() (all []identity.Endpoint) {
	n.cluster.locked(func() { all = slices.Collect(maps.Values(n.held)) })
	return all
}

func TestRejectedBackendsGetNoForwarder(t *testing.T) {
	onNode := func(node, pod string, port uint16) lb.Backend {
		b := backend("10.0.0.2")
		b.Node = node
		b.Endpoint = pod
		b.Ports = []lb.BackendPort{{Protocol: l4.TCP, Port: port}}
		return b
	}
	for reason, backends := range map[string][]lb.Backend{
		"never forwarded":          {backend("198.19.240.7"), backend("::ffff:10.0.0.99"), backend("64:ff9b::a00:63")},
		"--external-backend-cidrs": {backend("192.0.2.1")},
		"Service CIDR":             {backend("10.96.0.1")},
		"the etcd":                 {backend("10.0.0.200")},
		"belongs to a Service":     {backend("10.0.0.201")},
		"has no IPv6":              {backend("2001:db8::1")},
		"the IP of node node2":     {backend("10.0.0.2"), onNode("node1", "shop/host", 5432), onNode("node2", "other/host", 5432)},
		"containerPort":            {onNode("node2", "shop/absent", 5432), onNode("node2", "shop/host", 22)},
	} {
		for _, b := range backends {
			bubble.Test(t, func(t *testing.T) {
				c := newCluster(t, 2, "10.0.0.0/8 198.18.0.0/15 ::/0")
				c.list(b, false)
				holders := c.holders(10 * time.Second)
				if _, err := c.published(b); len(holders) > 0 || !strings.Contains(fmt.Sprint(err), reason) {
					t.Errorf("%+v: %d forwarders and %v, want none and %q", b, len(holders), err, reason)
				}
			})
		}
	}
}

func TestForwardersFollowReachability(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newCluster(t, 12, "192.0.2.0/24")
		b := backend("192.0.2.99")
		want := func(when string, after time.Duration, held, published int) []*fakeNode {
			t.Helper()
			holders := c.holders(after)
			got, err := c.published(b)
			active := slices.DeleteFunc(slices.Clone(got), func(b lb.Backend) bool { return b.Terminating })
			if len(holders) != held || len(got) != published || len(active) != min(published, 1) {
				t.Fatalf("%s: %d forwarders, want %d; peers get %+v (%v), want %d", when, len(holders), held, got, err, published)
			}
			return holders
		}
		c.list(b, false)
		first := want("at first", 10*time.Second, 2, 2)
		c.locked(func() {
			for _, n := range c.nodes {
				n.cutOff = true
			}
		})
		want("while the backend is down", time.Minute, 2, 0)
		other := c.nodes[slices.IndexFunc(c.nodes, func(n *fakeNode) bool { return !slices.Contains(first, n) })]
		c.locked(func() {
			other.cutOff = false
			other.connections = 1
		})
		want("when one node reaches it", 15*time.Second, 3, 1)
		c.locked(func() {
			first[0].cutOff = false
			first[1].cutOff = false
		})
		want("while the third has a connection", 5*time.Minute, 3, 3)
		c.locked(func() { other.connections = 0 })
		want("once it is idle", 2*time.Minute, 2, 2)
		c.list(b, true)
		want("while it drains", drainTime/2, 2, 2)
		want("after that", drainTime, 0, 0)
	})
}

func TestOneNamespaceCannotFillANode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, "192.0.2.0/24")
		for i := range maxPerNode {
			c.list(backend(fmt.Sprint("192.0.2.", 100+i)), false)
		}
		if got := len(c.holders(5 * time.Second)[0].Forwarders()); got != maxPerNamespace {
			t.Errorf("%d forwarders, want %d", got, maxPerNamespace)
		}
	})
}

// closedChannel stands for a condition that holds from the start.
func closedChannel() <-chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}
