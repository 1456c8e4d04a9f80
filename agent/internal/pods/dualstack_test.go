package pods

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cilium/statedb"

	"causeway/agent/internal/services"
	"causeway/agent/internal/statefile"
	"causeway/clustermesh"
	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/datapath"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
)

// fakeLinks records pod interfaces without creating them.
type fakeLinks struct {
	made map[string]identity.Endpoint // by host link
	fail error
}

func (f *fakeLinks) Create(ep identity.Endpoint) (datapath.PodLink, error) {
	if f.fail != nil {
		return datapath.PodLink{}, f.fail
	}
	f.made[ep.HostLink] = ep
	return datapath.PodLink{IfIndex: len(f.made), HostMAC: "02:00:00:00:00:01", MAC: "02:00:00:00:00:02"}, nil
}

func (f *fakeLinks) Find(hostLink string) (datapath.PodLink, bool, error) {
	_, ok := f.made[hostLink]
	return datapath.PodLink{IfIndex: 7}, ok, nil
}

func (f *fakeLinks) Repair(ep identity.Endpoint) error {
	f.made[ep.HostLink] = ep
	return nil
}

func (*fakeLinks) Keep([]identity.Endpoint, Repair) error { return nil }

func (f *fakeLinks) Delete(hostLink string) error {
	delete(f.made, hostLink)
	return nil
}

// nopTarget is a reconciler target that accepts every change.
type nopTarget[T any] struct{}

func (nopTarget[T]) Update(context.Context, T) error { return nil }
func (nopTarget[T]) Delete(context.Context, T) error { return nil }
func (nopTarget[T]) Prune(context.Context, iter.Seq[T], func(identity.ClusterID) bool) error {
	return nil
}

// dualStackConfig returns the configuration of a dual-stack node.
func dualStackConfig(t *testing.T, store kvstore.Store) Config {
	log := slog.New(slog.DiscardHandler)
	return Config{
		Tables: tabletest.New(t), Identities: identity.NewAllocator(store, "east", 1, "node1", log), Log: log, File: filepath.Join(t.TempDir(), "endpoints.json"), Encrypted: true,
		Node: identity.Node{
			Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11"), MTU: 1390, Instance: "instance-0123456789",
			PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.1.0/24"), netip.MustParsePrefix("fd00:10:0:1::/64")},
			Version:  identity.Version{Incarnation: 7, Sequence: 1},
		},
	}
}

func newWithLinks(cfg Config, links podLinks) *Pods {
	p := New(cfg)
	p.registry.links = links
	return p
}

// dualStackNode runs an agent's sources and derived tables, without a kernel.
type dualStackNode struct {
	tables *table.Tables
	pods   *Pods
	links  *fakeLinks
}

func startDualStackNode(t *testing.T) dualStackNode {
	t.Helper()
	cfg := dualStackConfig(t, fake.NewMemory())
	n := dualStackNode{tables: cfg.Tables, links: &fakeLinks{made: map[string]identity.Endpoint{}}}
	n.pods = newWithLinks(cfg, n.links)
	local, err := clustermesh.NewOwn(clustermesh.OwnConfig{
		Tables: n.tables, Node: cfg.Node, Log: cfg.Log, Cluster: identity.ClusterInfo{
			Name: "east", ID: 1,
			PodCIDRs:     []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("fd00:10::/48")},
			ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.64.0/29"), netip.MustParsePrefix("fd00:1::/112")},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	tabletest.Run(t, local.Run)
	tabletest.Run(t, services.New(n.tables, cfg.Node, nil, table.NewRefusals()).Run)
	tabletest.Run(t, reconciler(cfg).Run)
	return n
}

// reconciler returns an endpoint reconciler that always succeeds.
func reconciler(cfg Config) *reconcile.Reconciler[identity.Endpoint] {
	return reconcile.New("endpoints", cfg.Tables, cfg.Tables.Endpoints, nopTarget[identity.Endpoint]{},
		func(identity.ClusterID) bool { return true }, cfg.Log)
}

func (n dualStackNode) add(t *testing.T, name string) identity.Endpoint {
	t.Helper()
	ep, err := n.pods.add(t.Context(), api.EndpointRequest{
		Name: name, NetNS: "/proc/self/ns/net", Labels: map[string]string{"app": "shop"},
	})
	if err != nil {
		t.Fatal(err)
	}
	return ep
}

// published lists the keys of this kind that the node publishes.
func (n dualStackNode) published(txn statedb.ReadTxn, kind string) string {
	var keys []string
	for row := range n.tables.Publications.All(txn) {
		if rest, ok := strings.CutPrefix(row.Object.Key, kvstore.Prefix+kind+"/east/"); ok {
			keys = append(keys, rest)
		}
	}
	return strings.Join(keys, " ")
}

// backends lists a frontend's backend addresses.
func (n dualStackNode) backends(txn statedb.ReadTxn, frontend string) string {
	row, _, ok := n.tables.Frontends.Get(txn, n.tables.Frontends.ByKey(frontend))
	if !ok {
		return "no such frontend"
	}
	var backends []string
	for target := range n.tables.Targets.All(txn) {
		if target.Object.Port == row.Object.ServicePort {
			backends = append(backends, netip.AddrPortFrom(target.Object.Address, target.Object.Number).String())
		}
	}
	slices.Sort(backends)
	return strings.Join(backends, " ")
}

func TestADualStackPodIsReachedAtBothItsAddresses(t *testing.T) {
	n := startDualStackNode(t)
	tabletest.Put(t, n.tables, n.tables.Services, tabletest.Shop("east", 1, "100.64.64.2", func(s *lb.Service) {
		s.ClusterIPs = append(s.ClusterIPs, netip.MustParseAddr("fd00:1::2"))
	}))
	ep := n.add(t, "a")
	if ep.Address.String() != "10.1.1.4" || ep.Address6.String() != "fd00:10:0:1::2" {
		t.Errorf("the pod has %s and %s", ep.Address, ep.Address6)
	}
	if link := n.links.made[ep.HostLink]; link.Address != ep.Address || link.Address6 != ep.Address6 {
		t.Errorf("its link was made with %s and %s", link.Address, link.Address6)
	}
	tabletest.Until(t, n.tables, n.tables.Publications, "both addresses are published", func(txn statedb.ReadTxn) bool {
		return n.published(txn, "addresses") == "10.1.1.4 fd00:10:0:1::2" &&
			n.published(txn, "slices") == "default/shop/node1"
	})
	tabletest.Until(t, n.tables, n.tables.Targets, "each frontend leads to the address of its family",
		func(txn statedb.ReadTxn) bool {
			return n.backends(txn, "100.64.64.2:80/TCP") == "10.1.1.4:8080" &&
				n.backends(txn, "[fd00:1::2]:80/TCP") == "[fd00:10:0:1::2]:8080"
		})

	change := identity.Renumbered{Labels: ep.Labels, Old: ep.Identity, New: ep.Identity + 1}
	if err := n.pods.Renumber(change); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, n.tables, n.tables.Addresses, "both addresses have the new identity",
		func(txn statedb.ReadTxn) bool {
			count := 0
			for row := range n.tables.Addresses.All(txn) {
				if row.Object.Identity == change.New {
					count++
				}
			}
			return count == 2
		})

	if err := n.pods.registry.delete(t.Context(), ep.ID()); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, n.tables, n.tables.Publications, "both addresses are withdrawn", func(txn statedb.ReadTxn) bool {
		return n.published(txn, "addresses") == "" && n.published(txn, "slices") == ""
	})
	tabletest.Until(t, n.tables, n.tables.Targets, "nobody is led there", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, n.tables.Targets) == ""
	})
	if len(n.links.made) != 0 {
		t.Errorf("links remain: %v", n.links.made)
	}
	if next := n.add(t, "b"); next.Address == ep.Address || next.Address6 == ep.Address6 {
		t.Errorf("an address was given again at once: %s and %s", next.Address, next.Address6)
	}
}

func TestAnAddressThatWasNotNeededIsFreeAgain(t *testing.T) {
	links := &fakeLinks{made: map[string]identity.Endpoint{}, fail: errors.New("no such device")}
	cfg := dualStackConfig(t, fake.NewMemory())
	cfg.Node.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.1.1.0/29"), netip.MustParsePrefix("fd00:10:0:1::/125")}
	p := newWithLinks(cfg, links)
	for range 20 { // more than there are addresses
		if _, err := p.add(t.Context(), api.EndpointRequest{Name: "a", NetNS: "/proc/self/ns/net"}); err == nil ||
			!strings.Contains(err.Error(), "no such device") {
			t.Fatalf("a pod without a link: %v", err)
		}
	}
}

// TestPodsOfAnEarlierLife checks that pods keep their addresses across restarts
// if the node's CIDRs still contain them, and that a pod that needs attention
// is reported.
func TestPodsOfAnEarlierLife(t *testing.T) {
	ip := netip.MustParseAddr
	for _, test := range []struct {
		name        string
		address     netip.Addr
		address6    netip.Addr
		ranges      string
		encrypted   bool
		want        string // addresses
		wantProblem string
	}{
		{"as it was", ip("10.1.1.9"), ip("fd00:10:0:1::9"), "10.1.1.0/24 fd00:10:0:1::/64", true, "10.1.1.9 fd00:10:0:1::9", ""},
		{"the node has become dual-stack", ip("10.1.1.9"), netip.Addr{}, "10.1.1.0/24 fd00:10:0:1::/64", true, "10.1.1.9", ""},
		{"the node has lost a range", ip("10.1.1.9"), ip("fd00:10:0:1::9"), "10.1.1.0/24", true, "10.1.1.9", ""},
		{"the node has another range", ip("10.1.1.9"), netip.Addr{}, "10.1.2.0/24", true, "", ""},
		{"it has a tunnel address", ip("10.1.1.2"), netip.Addr{}, "10.1.1.0/24", true, "10.1.1.2",
			"endpoint default/a uses 10.1.1.2, this node's tunnel address"},
		{"it has a tunnel address without tunnels", ip("10.1.1.3"), netip.Addr{}, "10.1.1.0/24", false, "10.1.1.3", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			links := &fakeLinks{made: map[string]identity.Endpoint{}}
			cfg := dualStackConfig(t, fake.NewMemory())
			before := newWithLinks(cfg, links)
			kept := identity.Endpoint{Namespace: "default", Name: "a", Labels: identity.Labels{"app": "a"},
				Identity: identity.Compose(1, 300), HostLink: "cwa",
				Address: test.address, Address6: test.address6}
			before.registry.byID[kept.ID()] = kept
			links.made["cwa"] = kept
			if err := before.registry.write(statefile.Write); err != nil {
				t.Fatal(err)
			}

			cfg.Node.PodCIDRs, cfg.Encrypted, cfg.Tables = nil, test.encrypted, tabletest.New(t)
			for r := range strings.FieldsSeq(test.ranges) {
				cfg.Node.PodCIDRs = append(cfg.Node.PodCIDRs, netip.MustParsePrefix(r))
			}
			after := newWithLinks(cfg, links)
			if err := after.Restore(); err != nil {
				t.Fatal(err)
			}
			got := ""
			if ep, ok := after.registry.get("default/a"); ok {
				got = strings.ReplaceAll(joinAddresses(ep.Addresses()), ",", "")
			}
			if got != test.want {
				t.Errorf("it has %q, want %q", got, test.want)
			}
			if problems := strings.Join(after.Problems().Messages(), "; "); !strings.HasPrefix(problems, test.wantProblem) ||
				(problems == "") != (test.wantProblem == "") {
				t.Errorf("problems are %q, want %q", problems, test.wantProblem)
			}
			var next identity.Endpoint
			if err := after.registry.pools.next(&next); err != nil ||
				slices.Contains(strings.Fields(test.want), next.Address.String()) {
				t.Errorf("the next pod gets %s (%v)", next.Address, err)
			}
		})
	}
}
