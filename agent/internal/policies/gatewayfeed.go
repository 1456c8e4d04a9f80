package policies

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/policy"
)

// maxUpdateAddresses keeps each update far below the limit of a line.
const maxUpdateAddresses = 1000

// Loaded reports whether the policies have been read.
func (p *Policies) Loaded() bool { return p.applied.Load().entries != nil }

// gatewayFeed produces the updates for one gateway proxy's [policy.GatewayView]. While no
// policy selects gateways, it follows nothing but the policies.
type gatewayFeed struct {
	policies *Policies
	compiler compiler

	// snapshot and omissions are what the last round has read.
	snapshot  *snapshot
	omissions *map[string]policy.Omissions
	// rules is nil until some were sent. index has their peers.
	rules *policy.GatewayRules
	index *policy.Index
	// addresses are as sent, and nodes has the secondary ones among them.
	addresses map[netip.Prefix]identity.Number
	nodes     map[netip.Addr]identity.Number

	due gatewayChanges
}

// gatewayChanges accumulates the table changes since the last round.
type gatewayChanges struct {
	identities []identity.Number
	addresses  []netip.Prefix

	ports, nodes, allIdentities, allAddresses bool
}

// NewGatewayFeed returns the inputs for a [table.Follow], and the function that returns
// the updates in each of its steps. There are none until the policies are loaded.
func (p *Policies) NewGatewayFeed() ([]table.Input, func() []policy.GatewayUpdate) {
	f := &gatewayFeed{policies: p}
	return f.inputs(), f.take
}

func (f *gatewayFeed) inUse() bool { return f.rules != nil && !f.rules.IsEmpty() }

func (f *gatewayFeed) inputs() []table.Input {
	t := f.policies.cfg.Tables
	due := &f.due
	replaced := func() <-chan struct{} { return f.policies.applied.Load().replaced }

	onIdentity := func(id identity.Identity) {
		due.identities = append(due.identities, id.Number)
		due.ports = due.ports || f.compiler.isNewPort(id.Labels)
	}
	onAddress := func(a identity.Address) {
		due.addresses = append(due.addresses, a.Prefix)
		due.ports = due.ports || f.compiler.byAddress
	}
	onDocument := func(d policy.Document) {
		due.allIdentities = due.allIdentities || d.Kind == policy.KindNamespace
		due.nodes = due.nodes || d.Kind == policy.KindNode
	}
	missed := func() { *due = gatewayChanges{ports: true, nodes: true, allIdentities: true, allAddresses: true} }

	return []table.Input{
		table.When(replaced, func(statedb.ReadTxn) error { return nil }),
		table.While(t.Identities, f.inUse, onIdentity, missed),
		table.While(t.Addresses, f.inUse, onAddress, missed),
		table.While(t.Documents, f.inUse, onDocument, missed),
		table.While(t.Nodes, f.inUse, func(identity.Node) { due.nodes = true }, missed),
	}
}

func (f *gatewayFeed) take() (updates []policy.GatewayUpdate) {
	now := f.policies.applied.Load()
	omissions := f.policies.cfg.omissions.Load()
	if now.entries == nil {
		return nil
	}
	v := f.policies.cfg.view()
	due := f.due
	wasInUse := f.inUse()
	f.due = gatewayChanges{}

	var u policy.GatewayUpdate
	if now != f.snapshot || due.ports || due.nodes {
		u.Rules = f.compile(v, now.policies, due.ports)
	}
	due.allIdentities = due.allIdentities || u.Rules != nil || omissions != f.omissions
	f.snapshot = now
	f.omissions = omissions

	if f.inUse() {
		if !wasInUse {
			f.addresses = map[netip.Prefix]identity.Number{}
			f.nodes = nil
			due.allAddresses = true
			due.nodes = true
		}
		// The addresses go first, or the first rules would take pods for external clients.
		updates, u.Identities = f.addressUpdates(v, due), f.identityUpdates(v, due)
	}

	if u.Rules != nil || len(u.Identities) > 0 {
		updates = append(updates, u)
	}
	return updates
}

// compile returns the gateway's rules, or nil if they have not changed.
func (f *gatewayFeed) compile(v view, policies []*policy.Policy, portsChanged bool) *policy.GatewayRules {
	node := f.policies.cfg.Node
	subject := policy.End{Kind: policy.Gateway, Cluster: v.cluster}
	subject.NodeAddresses = append(v.addressesOfNode(v.node), node.Address, node.OtherAddress)

	rules := &policy.GatewayRules{}
	f.compiler.begin(v, portsChanged || !f.inUse())
	rules.Enforced, rules.Audited = f.compiler.setsOf(policies, subject)
	if f.rules != nil && rules.Equal(f.rules) {
		return nil
	}

	peers := map[policy.ID]policy.Peer{}
	for _, set := range []*policy.Set{rules.Enforced, rules.Audited} {
		if set != nil {
			maps.Copy(peers, set.Peers)
		}
	}
	rules.Blocks = maps.Clone(peers)
	maps.DeleteFunc(rules.Blocks, func(_ policy.ID, p policy.Peer) bool { return !p.Block.IsValid() })

	f.rules, f.index = rules, policy.NewIndex(peers)
	return rules
}

func (f *gatewayFeed) identityUpdates(v view, due gatewayChanges) map[identity.Number][]policy.ID {
	numbers := due.identities
	if due.allIdentities {
		numbers = slices.AppendSeq(numbers, maps.Keys(reserved))
		for id := range withPrefix(v, v.Identities, "") {
			numbers = append(numbers, id.Number)
		}
	}

	peers := map[identity.Number][]policy.ID{}
	for _, n := range numbers {
		end := v.end(n, netip.Addr{})
		peers[n] = f.index.Of(&end)
	}
	return peers
}

func (f *gatewayFeed) addressUpdates(v view, due gatewayChanges) (updates []policy.GatewayUpdate) {
	prefixes := due.addresses
	if due.nodes {
		prefixes = append(prefixes, f.readNodes(v)...)
	}
	if due.allAddresses {
		prefixes = slices.AppendSeq(prefixes, maps.Keys(f.addresses))
		for a := range v.Addresses.Objects(v.read) {
			prefixes = append(prefixes, a.Prefix)
		}
	}

	clusters := v.clusters()
	for chunk := range slices.Chunk(prefixes, maxUpdateAddresses) {
		u := policy.GatewayUpdate{Addresses: map[netip.Prefix]identity.Number{}}
		for _, prefix := range chunk {
			n, exists := f.identityOf(v, clusters, prefix)
			switch old, sent := f.addresses[prefix]; {
			case exists && (!sent || old != n):
				f.addresses[prefix] = n
				u.Addresses[prefix] = n
			case !exists && sent:
				delete(f.addresses, prefix)
				u.Gone = append(u.Gone, prefix)
			}
		}

		if len(u.Addresses)+len(u.Gone) > 0 {
			updates = append(updates, u)
		}
	}
	return updates
}

// readNodes updates f.nodes, and returns its old and new addresses.
func (f *gatewayFeed) readNodes(v view) (prefixes []netip.Prefix) {
	before := f.nodes
	f.nodes = v.nodeIdentities()
	for _, a := range f.policies.cfg.Node.PodSides() {
		f.nodes[a] = identity.Host
	}

	for _, all := range []map[netip.Addr]identity.Number{before, f.nodes} {
		for a := range all {
			prefixes = append(prefixes, hostPrefix(a))
		}
	}
	return prefixes
}

func (f *gatewayFeed) identityOf(v view, clusters []string, prefix netip.Prefix) (identity.Number, bool) {
	for _, cluster := range clusters {
		if row, ok := get(v, v.Addresses, identity.Address{Cluster: cluster, Prefix: prefix}); ok &&
			(row.Identity != identity.Unknown || !prefix.IsSingleIP()) {
			if row.Identity == identity.RemoteNode && cluster != v.cluster {
				return policy.PeerNode, true
			}
			return row.Identity, true
		}
	}

	n, ok := f.nodes[prefix.Addr()]
	return n, ok && prefix.IsSingleIP()
}
