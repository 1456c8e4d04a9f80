// Package transit connects clusters whose nodes cannot reach each other. A few
// transit nodes per cluster relay WireGuard datagrams and control streams over
// links that need only one exposed port, on one side.
//
// The agent and the CA holder use this package: a [Client] configures
// the node's transit process and opens streams through it, and [DialGuest]
// reaches a cluster with only a token. The process itself is package relay.
package transit

import (
	"cmp"
	"net/netip"
	"slices"

	"causeway/internal/ports"
	"causeway/tunnel/transit/internal/wire"
)

// Default ports.
const (
	DefaultPort        = ports.Transit        // UDP and TCP, exposed to peers
	DefaultClusterPort = ports.TransitCluster // UDP and TCP, from nodes to their transit nodes
	DefaultForwardPort = ports.TransitForward // UDP on loopback, from kernel WireGuard
)

// Overhead is the number of bytes that transit adds to a WireGuard datagram.
const Overhead = wire.HeaderSize

// Transports of a link.
const (
	UDP = "udp"
	TCP = "tcp"
)

// Node names a node in the mesh.
type Node struct {
	Cluster string
	Node    string
}

// Service is a server that streams reach. A transit node dials nothing else.
type Service string

// The services.
const (
	Store      Service = "etcd"
	PeeringAPI Service = "peering"
	// Onward makes the target's cluster a hub. The stream continues to the peering
	// API of the cluster that the target's Address names.
	Onward Service = "onward"
)

// ErrNoOffer is in the error of a stream to a cluster that has not agreed to be
// reached through the hub.
var ErrNoOffer = wire.ErrNoOffer

// Target is the destination of a stream.
type Target struct {
	Cluster string
	Service Service
	// Address is the preferred server, as host:port. It is ignored unless the
	// peer's transit node lists it for the service.
	Address string
}

// IsEndpoint reports whether a WireGuard endpoint stands for a node that is
// reached through transit. No other node has a loopback address.
func IsEndpoint(endpoint netip.AddrPort) bool {
	a := endpoint.Addr().Unmap()
	return a.Is4() && a.IsLoopback() && a.As4()[1]&0x80 != 0
}

// endpointNumbers is the size of the number space: 127.128.0.0/9 has 23 bits,
// and one is the slot. The last number would include the broadcast address.
const endpointNumbers = 1<<22 - 1

// EndpointAddress returns the loopback address for a remote node's number and
// WireGuard slot.
func EndpointAddress(number uint32, slot uint8) netip.Addr {
	host := number<<1 | uint32(slot&1)
	return netip.AddrFrom4([4]byte{127, 0x80 | byte(host>>16), byte(host >> 8), byte(host)})
}

// EndpointNumber is the inverse of EndpointAddress.
func EndpointNumber(address netip.Addr) (number uint32, slot uint8) {
	a := address.Unmap().As4()
	return (uint32(a[1]&0x7f)<<16 | uint32(a[2])<<8 | uint32(a[3])) >> 1, a[3] & 1
}

// MaxRelays is the maximum number of transit nodes per cluster.
const MaxRelays = 8

// automaticRelays is the number of transit nodes if none is preferred.
const automaticRelays = 3

// Candidate is a node that can be a transit node.
type Candidate struct {
	Name string
	// Preferred is true if a label or setting selects the node.
	Preferred bool
	Down      bool
}

// Choose returns a cluster's transit nodes: the preferred candidates or, if
// there are none, three in an order that depends only on their names. One that
// is down stays in the list and gets a substitute, so nodes that disagree about
// liveness still agree on the others.
func Choose(candidates []Candidate) []Candidate {
	type ranked struct {
		Candidate
		rank wire.NodeID
	}
	preferred := slices.ContainsFunc(candidates, func(c Candidate) bool { return c.Preferred })
	var order []ranked
	for _, c := range candidates {
		if c.Preferred == preferred {
			order = append(order, ranked{c, wire.IDOf(c.Name)})
		}
	}
	slices.SortFunc(order, func(a, b ranked) int { return cmp.Compare(a.rank, b.rank) })
	missing := automaticRelays
	if preferred {
		missing = MaxRelays
	}
	var chosen []Candidate
	for _, c := range order {
		if missing == 0 {
			break
		}
		if !c.Down {
			missing--
		}
		chosen = append(chosen, c.Candidate)
	}
	// After many failures, live nodes replace dead ones in the list.
	for i := len(chosen) - 1; len(chosen) > MaxRelays; i-- {
		if chosen[i].Down {
			chosen = slices.Delete(chosen, i, i+1)
		}
	}
	return chosen
}
