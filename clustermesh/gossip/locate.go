package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
)

// Members advertise their own IPs, which need not be unique or reachable if a
// peer is on an indirect path. Such a node is found by its name, and addressed
// by its stand-in, so that gossip with it goes through the encrypted tunnel.

// locate returns the address at which to reach a member that advertises
// ADDRESS:PORT.
func (a *admission) locate(name identity.NodeName, advertised string) (string, error) {
	if !a.indirect[name.Cluster] {
		return advertised, nil
	}
	at, err := netip.ParseAddrPort(advertised)
	if err != nil {
		return "", err
	}
	substitute, ok := a.substitutes[name]
	if !ok {
		return "", fmt.Errorf("node %s is not in its cluster's etcd", name)
	}
	return netip.AddrPortFrom(substitute, at.Port()).String(), nil
}

func (dir *directory) locate(name identity.NodeName, advertised string) (string, error) {
	return dir.admitted.Load().locate(name, advertised)
}

// replyAddress returns where to send the response to a node's message with this
// ReplyTo.
func (dir *directory) replyAddress(from identity.NodeName, replyTo string) string {
	at, _ := dir.locate(from, replyTo) // an empty address gets no response
	return at
}

// sender returns the node that sent a state, or the zero name if it names none. The
// sender is encoded as a first digest without entries.
func (s *state) sender() identity.NodeName {
	if len(s.Digests) == 0 || s.Digests[0].Count > 0 {
		return identity.NodeName{}
	}
	return s.Digests[0].Signer
}

// pullReplyTo returns the ReplyTo of a pull. A node on an indirect path gets this
// node's name, because it cannot identify the sender by address.
func (dir *directory) pullReplyTo(pool string, to identity.NodeName) string {
	if dir.admitted.Load().indirect[to.Cluster] {
		return dir.cfg.Self.String()
	}
	return dir.ownAddress(pool)
}

// pullerAddress returns where to send the response to a pull.
func (dir *directory) pullerAddress(p pull) string {
	if name, err := parseName(p.ReplyTo); err == nil {
		return netip.AddrPortFrom(dir.nodes[name].Address, dir.cfg.MeshPort).String()
	}
	return p.ReplyTo
}

// nameTransport is a transport that resolves members by their memberlist names.
type nameTransport struct {
	memberlist.Transport
	locate func(identity.NodeName, string) (string, error)
}

func (t nameTransport) address(a memberlist.Address) (string, error) {
	if name, err := parseName(a.Name); err == nil {
		return t.locate(name, a.Addr)
	}
	return a.Addr, nil // already located by this package
}

// WriteToAddress sends a packet to a member.
func (t nameTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	to, err := t.address(a)
	if err != nil {
		return time.Time{}, err
	}
	return t.WriteTo(b, to)
}

// DialAddressTimeout connects to a member.
func (t nameTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	to, err := t.address(a)
	if err != nil {
		return nil, err
	}
	return t.DialTimeout(to, timeout)
}
