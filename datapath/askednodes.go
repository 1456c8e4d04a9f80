package datapath

import (
	"errors"
	"net/netip"
)

// The programs ask a node about the packets that come from its addresses over the network. The
// address map has those in a space of its own, to save them a map. See bpf/lib/sender_questions.h.

const (
	askedNodesSpace = 0xfc
	// askedDeniesEgress takes the place of an entry's identity.
	askedDeniesEgress = 1
)

// AskedNode is a node that answers for an address.
//
// It is asked about each SYN, and every 10 s about a UDP flow, or each second for a pod with
// an egress deny rule. A UDP flow that is older than a rule thus ends within 10 s. If the node
// is silent, packets are lost for a second, even its own processes count as unknown pods, and
// with DeniesEgress its UDP flows end within 25 s. If it does not recognize a packet, as one
// that it only forwarded, the egress rules of all its pods apply to the backend.
type AskedNode struct {
	// Address is its underlay address.
	Address netip.Addr
	// DeniesEgress means that an egress rule of its cluster denies pods. Without its answer, its
	// packets then reach no pod.
	DeniesEgress bool
}

// PutAskedNodes adds addresses, each with the node that answers for it and for its pods' addresses.
// With replace, it removes all others, also those of the previous agent. It may be called without Open.
//
// If the backend is in another cluster than the dialed IP, or behind l7-external, a rule that
// denies remote-node applies only to the node's own processes. A peer's pod is then unknown if
// this cluster does not know its node, or if a proxy has forwarded its connection to another
// cluster. Over IPv6, a backend in a third cluster is unknown, as is the sender of a first
// datagram that exceeds the tunnel's MTU. With DeniesEgress, such datagrams are lost until the
// node has answered.
func (p *Policies) PutAskedNodes(nodes map[netip.Addr]AskedNode, replace bool) error {
	m := p.d.addresses
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.findBlackholes(); err != nil {
		return err
	}

	var errs []error
	for a, node := range nodes {
		if m.asked[a] != node {
			errs = append(errs, m.putAsked(a, node))
		}
	}

	for a := range m.asked {
		if replace && !nodes[a].Address.IsValid() {
			errs = append(errs, m.deleteAsked(a))
		}
	}
	return errors.Join(errs...)
}

// AsksNodes reports whether there are such addresses, also if they are the previous agent's.
func (p *Policies) AsksNodes() bool {
	m := p.d.addresses
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.findBlackholes() != nil || len(m.asked) > 0
}

func askedNodeKey(a netip.Addr) bpfAddressKey {
	key := hostPrefixKey(a)
	key.Cluster = askedNodesSpace
	return key
}

// The caller of putAsked and deleteAsked holds m.mu.
func (m *AddressMap) putAsked(a netip.Addr, node AskedNode) error {
	key := askedNodeKey(a)
	entry := bpfAddress{
		Owner: uint8(m.owner), Kind: uint8(bpfAddressKindADDRESS_REMOTE),
		PrefixLen: uint8(key.PrefixLen),
		Tunnel:    toIP(node.Address),
	}
	if node.DeniesEgress {
		entry.Identity = askedDeniesEgress
	}

	err := m.t.write(key, entry)
	if err == nil {
		m.asked[a] = node
	}
	return err
}

func (m *AddressMap) deleteAsked(a netip.Addr) error {
	err := m.t.del(askedNodeKey(a))
	if err == nil {
		delete(m.asked, a)
	}
	return err
}
