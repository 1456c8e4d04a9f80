package policies

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/version"
	"causeway/k8s/manifest"
	"causeway/kvstore/fake"
	"causeway/observe/api"
	"causeway/policy"
)

// fakeKernel models the BPF maps. Like them, it outlives an agent.
type fakeKernel struct {
	roles          map[identity.Number]datapath.AuthRole
	origins        datapath.Origins
	asked          map[netip.Addr]datapath.AskedNode
	loaded, cilium bool
	sets           map[policy.ID]*policy.Set
	subjects       map[int]datapath.Subject
	identities     map[identity.Number][]policy.ID
	ranges         *policy.Index
	podCIDRs       []netip.Prefix
	nodes          map[netip.Addr]identity.Number
	host           []netip.Addr
	resolved       map[netip.Addr][]string // by every pod

	mu sync.Mutex // orders the test's changes before the agent's timers
	// full is the method that fails; afterWrite observes every intermediate state.
	full       string
	afterWrite func()
	// maxMatches, if not 0, limits the size of a set.
	maxMatches int
}

func (k *fakeKernel) write(method string, change func()) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.full == method {
		return errors.New("map is full")
	}
	change()
	if k.afterWrite != nil {
		k.afterWrite()
	}
	return nil
}

func (k *fakeKernel) locked(do func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	do()
}

func (k *fakeKernel) PutAuthRoles(roles map[identity.Number]datapath.AuthRole, replace bool) error {
	k.locked(func() {
		if replace {
			k.roles = map[identity.Number]datapath.AuthRole{}
		}
		maps.Copy(k.roles, roles)
	})
	return nil
}

func (k *fakeKernel) AsksNodes() bool { return len(k.asked) > 0 }

func (k *fakeKernel) PutAskedNodes(nodes map[netip.Addr]datapath.AskedNode, replace bool) error {
	k.locked(func() {
		if replace || k.asked == nil {
			k.asked = map[netip.Addr]datapath.AskedNode{}
		}
		maps.Copy(k.asked, nodes)
	})
	return nil
}

func (k *fakeKernel) PutOrigins(needed datapath.Origins) error {
	k.locked(func() { k.origins = needed })
	return nil
}

func (k *fakeKernel) Loaded() bool                         { return k.loaded }
func (k *fakeKernel) Open() error                          { return k.write("Open", func() { k.loaded = true }) }
func (k *fakeKernel) Attach(int) error                     { return k.write("Attach", func() {}) }
func (k *fakeKernel) NeedsFrontends() bool                 { return false }
func (k *fakeKernel) HasCiliumInterface() bool             { return k.cilium }
func (k *fakeKernel) HostAddresses() ([]netip.Addr, error) { return k.host, nil }

func (k *fakeKernel) CacheAnswers() error                                { return nil }
func (k *fakeKernel) Readmit(map[int]map[policy.ID]policy.Pattern) error { return nil }

func (k *fakeKernel) Resolved(netip.Addr) (map[netip.Addr][]string, error) { return k.resolved, nil }

func (k *fakeKernel) PutSet(s *policy.Set) error {
	if k.sets[s.ID] != nil {
		return nil
	}
	if k.maxMatches > 0 && len(s.Matches) > k.maxMatches {
		return errors.New("map is full")
	}
	return k.write("PutSet", func() { k.sets[s.ID] = s })
}

func (k *fakeKernel) PutRanges(index *policy.Index, _ func(policy.ID) bool) error {
	return k.write("PutRanges", func() { k.ranges = index })
}

func (k *fakeKernel) PutPodCIDRs(_ *policy.Index, cidrs []netip.Prefix, _ func(policy.ID) bool) error {
	k.podCIDRs = cidrs
	return nil
}

func (k *fakeKernel) PutIdentity(n identity.Number, peers []policy.ID, keep func(policy.ID) bool) error {
	for _, id := range k.identities[n] {
		if keep != nil && keep(id) {
			peers = append(peers, id)
		}
	}
	return k.write("PutIdentity", func() { k.identities[n] = peers })
}

func (k *fakeKernel) AddPeers(peers []policy.ID, to func(identity.Number) bool) error {
	return k.write("AddPeers", func() {
		for n, had := range k.identities {
			if to(n) {
				k.identities[n] = slices.Concat(had, peers)
			}
		}
	})
}

func (k *fakeKernel) PodCIDRs() []netip.Prefix { return slices.Clone(k.podCIDRs) }

func (k *fakeKernel) PeersInUse() map[policy.ID]bool {
	peers := map[policy.ID]bool{}
	for _, s := range k.subjects {
		if set := k.sets[s.Set]; set != nil {
			for id := range set.Peers {
				peers[id] = true
			}
		}
	}
	return peers
}

func (k *fakeKernel) PutNodeAddresses(all map[netip.Addr]identity.Number) error {
	return k.write("PutNodeAddresses", func() { k.nodes = all })
}

func (k *fakeKernel) Move(s datapath.Subject) error {
	return k.write("Move", func() { k.subjects[s.IfIndex] = s })
}

func (k *fakeKernel) Prune(isPod func(int) bool) error {
	return k.write("Prune", func() {
		maps.DeleteFunc(k.subjects, func(link int, _ datapath.Subject) bool { return !isPod(link) })
		used := map[policy.ID]bool{}
		for _, s := range k.subjects {
			used[s.Set], used[s.Audited] = true, true
		}
		maps.DeleteFunc(k.sets, func(id policy.ID, _ *policy.Set) bool { return !used[id] })
	})
}

func (k *fakeKernel) PruneIdentities(gone func(identity.Number) bool) error {
	return k.write("PruneIdentities", func() {
		maps.DeleteFunc(k.identities, func(n identity.Number, _ []policy.ID) bool { return gone(n) })
	})
}

// allows evaluates a local pod's egress to port 80 of another pod.
func (k *fakeKernel) allows(from, to identity.Endpoint) bool {
	id := k.subjects[from.IfIndex].Set
	if k.sets[id] == nil {
		return id == policy.NoSet
	}
	peers := slices.Concat(k.identities[to.Identity], k.ranges.At(hostPrefix(to.Address)))
	if from.Identity.Cluster() != to.Identity.Cluster() {
		peers = append(peers, policy.CarriedPeer)
	}
	return k.sets[id].Judge(policy.Egress, peers, policy.TCP, 80, true).Allowed
}

// fakeMesh has the peer west, whose etcd may be down.
type fakeMesh struct{ westDown bool }

func (fakeMesh) Names() []string                       { return []string{"west"} }
func (m fakeMesh) Settled(cluster string) bool         { return cluster != "west" || !m.westDown }
func (m fakeMesh) IsSynced(id identity.ClusterID) bool { return id != 2 || !m.westDown }

// testNode runs the policies of east/node1 on a fake clock.
type testNode struct {
	*testing.T
	*Policies
	config Config
	tables *table.Tables
	kernel *fakeKernel
	pods   int
	stop   func()
	seed   func() // adds rows before an agent starts
}

func onNode(t *testing.T, test func(*testNode)) {
	bubble.Test(t, func(t *testing.T) {
		n := &testNode{T: t, stop: func() {}, kernel: &fakeKernel{
			sets: map[policy.ID]*policy.Set{}, subjects: map[int]datapath.Subject{},
			identities: map[identity.Number][]policy.ID{},
			host:       []netip.Addr{netip.MustParseAddr("198.18.1.11")},
		}}
		n.config = Config{
			Node: identity.Node{
				Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11"), Local: true,
				Release: version.Current(),
			},
			Store: fake.NewMemory().Client(), File: filepath.Join(t.TempDir(), "policies.json"),
			Mesh: fakeMesh{}, Log: slog.New(slog.DiscardHandler),
		}
		defer func() { n.stop() }()
		n.restart()
		test(n)
	})
}

// restart replaces the agent by one whose tables have only some local pods.
func (n *testNode) restart(pods ...identity.Endpoint) {
	n.launch(pods...)
	n.advance(2 * storeSyncTimeout)
}

// launch is restart without waiting for the agent.
func (n *testNode) launch(pods ...identity.Endpoint) {
	n.stop()
	var err error
	n.tables, err = table.NewTables()
	n.must(err)
	put(n, n.tables.Nodes, n.config.Node)
	for _, ep := range pods {
		n.announce("east", ep)
	}
	if n.seed != nil {
		n.seed()
	}
	n.config.Tables = n.tables
	n.config.Maps = n.kernel
	n.Policies, err = New(n.config)
	n.must(err)
	ctx, cancel := context.WithCancel(n.Context())
	done := make(chan error)
	go func() { done <- n.Policies.Run(ctx, func() {}) }()
	n.stop = func() { cancel(); n.must(<-done) }
}

// advance advances the fake clock.
func (n *testNode) advance(d time.Duration) {
	n.kernel.locked(func() {})
	time.Sleep(d)
	synctest.Wait()
}

func (n *testNode) must(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

func put[T any](n *testNode, rows table.Table[T], row T) {
	txn := n.tables.DB.WriteTxn(rows)
	_, _, err := rows.Insert(txn, table.NewRow(row))
	txn.Commit()
	n.must(err)
	synctest.Wait()
}

func remove[T any](n *testNode, rows table.Table[T], row T) {
	txn := n.tables.DB.WriteTxn(rows)
	err := table.Remove(txn, rows, rows.Key(row))
	txn.Commit()
	n.must(err)
	synctest.Wait()
}

// pod adds a pod with the label app=NAME. Those of east run on this node.
func (n *testNode) pod(cluster, name, address string) identity.Endpoint {
	n.pods++
	ep := identity.Endpoint{
		Namespace: "default", Name: name, Labels: identity.Labels{identity.NamespaceLabel: "default", "app": name},
		Identity: identity.Compose(map[string]identity.ClusterID{"east": 1, "west": 2}[cluster], uint16(300+n.pods)),
		Address:  netip.MustParseAddr(address), IfIndex: 10 + n.pods, HostLink: "veth" + name,
	}
	n.announce(cluster, ep)
	return ep
}

func (n *testNode) announce(cluster string, ep identity.Endpoint) {
	put(n, n.tables.Identities, identity.Identity{Cluster: cluster, Number: ep.Identity, Labels: ep.Labels})
	put(n, n.tables.Addresses, identity.Address{
		Cluster: cluster, Prefix: hostPrefix(ep.Address), Identity: ep.Identity, Node: "node1", Endpoint: ep.ID(),
	})
	if cluster == "east" {
		put(n, n.tables.Endpoints, ep)
	}
}

func (n *testNode) parse(cluster, text string) policy.Document {
	n.Helper()
	return parseDocuments(n.T, cluster, text)[0]
}

// parseDocuments reads text as the API reads the body of a request.
func parseDocuments(t testing.TB, cluster, text string) []policy.Document {
	t.Helper()
	options := manifest.Options{Parts: manifest.Policies, Cluster: cluster}
	set, err := manifest.ParseRequest(strings.NewReader(text), options)
	if err != nil {
		t.Fatal(err)
	}
	return set.Policies
}

func (n *testNode) declare(d policy.Document) {
	n.Helper()
	_, err := n.declared.apply(n.Context(), d)
	n.must(err)
	synctest.Wait()
}

func (n *testNode) apply(manifest string) {
	n.Helper()
	n.declare(n.parse("east", manifest))
}

// cnp returns a CiliumNetworkPolicy for the pod app, and knp a NetworkPolicy.
func cnp(app, rules string) string {
	return fmt.Sprintf("{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: %s}, spec: {endpointSelector: {matchLabels: {app: %[1]s}}, %s}}", app, rules)
}

func knp(app, rules string) string {
	return fmt.Sprintf("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: %s}, spec: {podSelector: {matchLabels: {app: %[1]s}}, %s}}", app, rules)
}

func (n *testNode) want(from, to identity.Endpoint, allowed bool) {
	n.Helper()
	if got := n.kernel.allows(from, to); got != allowed {
		n.Errorf("%s to %s: allowed = %v, want %v", from.Name, to.Name, got, allowed)
	}
}

func (n *testNode) explains(from, to string, allowed bool) {
	n.Helper()
	answers, err := n.Explain(n.Context(), api.PolicyQuestion{From: from, To: to, Port: 80, Protocol: "TCP"})
	if err != nil || len(answers) != 1 || answers[0].Allowed != allowed {
		n.Errorf("explain %s to %s: %+v, %v; want allowed = %v", from, to, answers, err, allowed)
	}
}

// warns checks that the policies' warnings contain a text, or are empty if it is.
func (n *testNode) warns(want string) {
	n.Helper()
	var got string
	for _, p := range n.applied.Load().list(n.cfg.view()) {
		got += p.Warning
	}
	if !strings.Contains(got, want) || (want == "" && got != "") {
		n.Errorf("warnings: %q, want %q", got, want)
	}
}
