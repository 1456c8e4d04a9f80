package wireguard

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/underlay"
)

// peer is one key of a remote node. It is a peer on every local device.
type peer struct {
	node   identity.NodeName
	remote uint8 // the key's slot on the remote node
	key    identity.WireGuardKey
	// address is the tunnel address, which determines the peer's allowed IPs.
	address netip.Addr
	// knownAs is the alias ID in this node's address toward the peer, or 0.
	knownAs identity.ClusterID
	// endpoint comes from the node's row. It is invalid if the row has no address.
	endpoint netip.AddrPort
	// path is the path of the node's cluster.
	path identity.Path
	// relayed is true if endpoint leads to the transit nodes. The peer never roams.
	relayed bool
	// fragmentSize is the size in bytes to which the kernel must fragment outer
	// packets, or 0 if they always fit.
	fragmentSize int
	// learned is the source of the last packets, if it differs from endpoint.
	learned netip.AddrPort
	// lastData is when a poll last found more than handshakes from the peer; see stalls.go.
	lastData time.Time
	// reached and reachedLast are the first and the last of a run of handshakes in an outage.
	reached, reachedLast time.Time
	stalled              bool
}

// currentEndpoint returns the learned endpoint, or else the configured one.
func (p *peer) currentEndpoint() netip.AddrPort {
	if p.learned.IsValid() {
		return p.learned
	}
	return p.endpoint
}

// same reports whether p and q have the same kernel configuration.
func (p *peer) same(q *peer) bool {
	return p.remote == q.remote && p.key == q.key && p.address == q.address && p.endpoint == q.endpoint &&
		p.fragmentSize == q.fragmentSize && p.path == q.path && p.knownAs == q.knownAs
}

// peers is the desired set of peers. Each key and tunnel address belongs to the
// first node that claimed it.
type peers struct {
	nodes     map[identity.NodeName]*peerNode
	byKey     map[identity.WireGuardKey]*peer
	byAddress map[netip.Addr]*peer
	// knownAs counts the peers by their knownAs, except for 0.
	knownAs map[identity.ClusterID]int
	// transitEndpoint is WireGuardConfig.TransitEndpoint.
	transitEndpoint func(identity.NodeName, uint8) netip.AddrPort
}

// peerNode is a node with at least one peer.
type peerNode struct {
	row   identity.Tunnel
	peers []*peer
}

func newPeers() *peers {
	return &peers{
		nodes: map[identity.NodeName]*peerNode{}, byKey: map[identity.WireGuardKey]*peer{},
		byAddress: map[netip.Addr]*peer{}, knownAs: map[identity.ClusterID]int{},
	}
}

// localClaims holds this node's keys and tunnel addresses, which no peer may claim.
type localClaims struct {
	keys      []identity.WireGuardKey
	addresses []netip.Addr
}

func (w *WireGuard) localClaims() localClaims {
	o := localClaims{addresses: slices.Concat(w.cfg.Tunnel[:], w.cfg.MeshTunnel[:])}
	for _, s := range w.inUse() {
		o.keys = append(o.keys, s.public)
	}
	return o
}

// peerDiff lists the peers that a change to a node's row affects.
type peerDiff struct {
	removed, added []*peer
	changed        []changedPeer // same key, different settings
}

type changedPeer struct{ old, new *peer }

func (d peerDiff) empty() bool { return len(d.removed)+len(d.added)+len(d.changed) == 0 }

// set replaces a node's peers with those of its row, and returns the
// difference. Rejected keys are skipped and reported in the error.
func (p *peers) set(t identity.Tunnel, own localClaims) (peerDiff, error) {
	want, err := p.wanted(t, own)
	name := t.NodeName()
	var d peerDiff
	var old []*peer
	if n := p.nodes[name]; n != nil {
		old = n.peers
	}
	for _, o := range old {
		i := slices.IndexFunc(want, func(q *peer) bool { return q.key == o.key })
		switch {
		case i < 0:
			d.removed = append(d.removed, o)
		case want[i].same(o):
			want[i] = o
		default:
			if want[i].endpoint == o.endpoint && want[i].path == o.path {
				want[i].learned = o.learned
			}
			d.changed = append(d.changed, changedPeer{o, want[i]})
		}
		delete(p.byKey, o.key)
		delete(p.byAddress, o.address)
		p.countAlias(o.knownAs, -1)
	}
	for _, q := range want {
		if !slices.ContainsFunc(old, func(o *peer) bool { return o.key == q.key }) {
			d.added = append(d.added, q)
		}
		p.byKey[q.key] = q
		p.byAddress[q.address] = q
		p.countAlias(q.knownAs, 1)
	}
	if len(want) == 0 {
		delete(p.nodes, name)
	} else {
		p.nodes[name] = &peerNode{t, want}
	}
	return d, err
}

// wanted returns the peers for a row. During a mode change, a node in plain
// mode has peers too.
func (p *peers) wanted(t identity.Tunnel, own localClaims) (list []*peer, err error) {
	if (t.Mode != identity.TunnelWireGuard && !t.Either) || t.Self {
		return nil, nil
	}
	var errs []error
	for _, k := range t.Keys {
		q := &peer{node: t.NodeName(), remote: k.Slot, key: k.Key, address: t.TunnelAddress(k.Slot).Unmap()}
		q.path = t.Path
		if t.Mesh {
			q.knownAs = t.IDAlias.KnownAs
		}
		if at := t.Location(); at.IsValid() && k.Port != 0 {
			q.endpoint = netip.AddrPortFrom(at.Unmap(), k.Port)
		}
		if t.Path == identity.PathTransit && p.transitEndpoint != nil {
			q.endpoint = p.transitEndpoint(q.node, k.Slot)
			q.relayed = true
		}
		if t.MTU > 0 && (t.MTU < marks.SmallMTU || t.EncryptsPods) && q.address.Is4() {
			q.fragmentSize = t.MTU + underlay.OverheadIPv4
		}
		if err := p.validate(q, list, own); err != nil {
			errs = append(errs, err)
			continue
		}
		list = append(list, q)
	}
	return list, errors.Join(errs...)
}

// validate rejects a peer whose key or tunnel address is invalid or already taken.
func (p *peers) validate(q *peer, beside []*peer, own localClaims) error {
	switch {
	case !q.address.IsValid():
		return fmt.Errorf("node %s has no tunnel address for slot %d: its first pod CIDR is missing or too small",
			q.node, q.remote)
	case q.address.Is6() && own.addresses[0].Is4():
		// It could lie in another node's allowed IPs for compact TCP, and would take precedence.
		return fmt.Errorf("node %s has the IPv6 tunnel address %s, and this node an IPv4 one: "+
			"give both the same first IP family", q.node, q.address)
	case q.key == identity.WireGuardKey{}:
		return fmt.Errorf("node %s has an all-zero WireGuard key in slot %d", q.node, q.remote)
	case slices.Contains(own.keys, q.key):
		return fmt.Errorf("node %s claims this node's WireGuard key %s", q.node, q.key)
	case slices.Contains(own.addresses, q.address):
		return fmt.Errorf("node %s claims this node's tunnel address %s: their pod CIDRs overlap", q.node, q.address)
	}
	if o := p.byKey[q.key]; o != nil && o.node != q.node {
		return fmt.Errorf("node %s claims the WireGuard key %s, which belongs to node %s", q.node, q.key, o.node)
	}
	if o := p.byAddress[q.address]; o != nil && o.node != q.node {
		if isMeshTunnel(q.address) {
			return fmt.Errorf("nodes %s and %s have the same tunnel address, %s: "+
				"give one of them a pod CIDR that differs in its second or third byte",
				q.node, o.node, q.address)
		}
		return fmt.Errorf("node %s claims the tunnel address %s, which belongs to node %s: their pod CIDRs overlap",
			q.node, q.address, o.node)
	}
	for _, o := range beside {
		if o.key == q.key || o.address == q.address {
			return fmt.Errorf("node %s has slot %d twice, or one WireGuard key in two slots", q.node, q.remote)
		}
	}
	return nil
}

// state returns the state to persist across restarts.
func (p *peers) state() peersState {
	state := peersState{Endpoints: map[identity.WireGuardKey]netip.AddrPort{}}
	for _, name := range slices.SortedFunc(maps.Keys(p.nodes), compareNames) {
		n := p.nodes[name]
		row := n.row
		row.Why = ""
		row.Local = netip.Addr{}
		row.Remote = netip.Addr{}
		state.Nodes = append(state.Nodes, row)
		for _, q := range n.peers {
			if q.learned.IsValid() {
				state.Endpoints[q.key] = q.learned
			}
		}
	}
	return state
}

func compareNames(a, b identity.NodeName) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Node, b.Node))
}
