package transit

import (
	"net/netip"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

// releaseAfter protects a new number from a Release that is based on an older
// list of nodes.
const releaseAfter = time.Minute

// endpoints numbers the remote nodes. A number starts as a hash of the name, so
// it rarely changes even if the configuration file is lost.
type endpoints struct {
	byNode map[Node]endpoint
	taken  map[uint32]bool
}

type endpoint struct {
	number uint32
	used   time.Time
}

func restoreEndpoints(cfg *Config) endpoints {
	e := endpoints{byNode: map[Node]endpoint{}, taken: map[uint32]bool{}}
	if cfg != nil {
		for _, p := range cfg.Peers {
			for name, number := range p.Endpoints {
				e.byNode[Node{p.Cluster, name}] = endpoint{number: number}
				e.taken[number] = true
			}
		}
	}
	return e
}

func (e endpoints) fill(peers []Peer) {
	byCluster := map[string]map[string]uint32{}
	for i := range peers {
		peers[i].Endpoints = map[string]uint32{}
		byCluster[peers[i].Cluster] = peers[i].Endpoints
	}
	for node, at := range e.byNode {
		if numbers := byCluster[node.Cluster]; numbers != nil {
			numbers[node.Node] = at.number
		}
	}
}

// Endpoint returns the WireGuard endpoint for a slot of a peer's node. It is a
// loopback address that stays the same across agent restarts.
func (c *Client) Endpoint(node Node, slot uint8) netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	at, known := c.endpoints.byNode[node]
	if !known {
		at.number = uint32(wire.IDOf(node.Cluster+"/"+node.Node) % endpointNumbers)
		for c.endpoints.taken[at.number] {
			at.number = (at.number + 1) % endpointNumbers
		}
		c.endpoints.taken[at.number] = true
		c.Kick()
	}
	at.used = time.Now()
	c.endpoints.byNode[node] = at
	return netip.AddrPortFrom(EndpointAddress(at.number, slot), c.self.ForwardPort)
}

// Release frees the endpoints of the nodes that are gone.
func (c *Client) Release(gone func(Node) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for node, at := range c.endpoints.byNode {
		if time.Since(at.used) > releaseAfter && gone(node) {
			delete(c.endpoints.byNode, node)
			delete(c.endpoints.taken, at.number)
		}
	}
}
