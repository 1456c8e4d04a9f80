package gossip

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"

	"causeway/identity"
)

// directory holds the nodes known from etcd. It decides which of them may join
// the pools, and at which addresses they are reached (locate.go).
type directory struct {
	cfg *Config
	// all holds every node known from etcd, and nodes those of the local cluster
	// and its peers. local names those of the local cluster.
	all   []identity.Node
	nodes map[identity.NodeName]identity.Node
	local []identity.NodeName
	// byCluster names the nodes of each cluster, and addresses holds their IPs.
	// With them, periodic work does not visit the whole mesh.
	byCluster map[string][]identity.NodeName
	addresses map[netip.Addr]bool
	// speakers caches defaultSpeakers.
	speakers map[string][]identity.NodeName
	// rekeyed lists the nodes that have a new signing key, until dropUnverifiable runs.
	rekeyed []identity.NodeName
	// version counts the rebuilds.
	version uint64
	// admitted may be read without Gossip.mu.
	admitted atomic.Pointer[admission]
}

// admission is a snapshot of the known nodes, for callbacks that run with
// memberlist's locks held.
type admission struct {
	// nodes maps the nodes allowed in the pools, those of the local cluster and
	// its peers, to their advertised IPs.
	nodes map[identity.NodeName]netip.Addr
	// indirect holds the clusters on an indirect path, and substitutes their
	// nodes' address aliases.
	indirect    map[string]bool
	substitutes map[identity.NodeName]netip.Addr
	// addresses holds the IPs of all nodes in any etcd. Their probes are
	// answered (probe.go).
	addresses map[netip.Addr]bool
}

// rebuild recomputes the other fields from all and Config.Peers.
func (dir *directory) rebuild() {
	a := &admission{
		nodes: make(map[identity.NodeName]netip.Addr, len(dir.all)), addresses: make(map[netip.Addr]bool, len(dir.all)),
	}
	a.indirect = map[string]bool{}
	a.substitutes = map[identity.NodeName]netip.Addr{}
	for _, n := range dir.all {
		if old, had := dir.nodes[n.NodeName()]; had && !bytes.Equal(old.GossipKey, n.GossipKey) {
			dir.rekeyed = append(dir.rekeyed, n.NodeName())
		}
	}
	clear(dir.nodes)
	dir.byCluster = map[string][]identity.NodeName{}
	dir.speakers = map[string][]identity.NodeName{}
	dir.addresses = make(map[netip.Addr]bool, len(dir.all))
	dir.version++
	for _, n := range dir.all {
		a.addresses[n.Address] = true
		if dir.inMesh(n.Cluster) {
			dir.nodes[n.NodeName()], a.nodes[n.NodeName()] = n, n.OwnAddress()
			dir.byCluster[n.Cluster] = append(dir.byCluster[n.Cluster], n.NodeName())
			dir.addresses[n.Address] = true
		}
		if n.Path.Indirect() {
			a.indirect[n.Cluster], a.substitutes[n.NodeName()] = true, n.Address
		}
	}
	a.nodes[dir.cfg.Self] = dir.cfg.Address
	dir.local = dir.byCluster[dir.cfg.Self.Cluster]
	dir.admitted.Store(a)
}

// defaultSpeakers returns the nodes that would be a cluster's speakers if all
// were alive and had no zone.
func (dir *directory) defaultSpeakers(cluster string) []identity.NodeName {
	if _, cached := dir.speakers[cluster]; !cached {
		dir.speakers[cluster] = speakersOf(dir.byCluster[cluster])
	}
	return dir.speakers[cluster]
}

// inMesh reports whether cluster is the local cluster or a peer. Messages from
// other clusters are ignored.
func (dir *directory) inMesh(cluster string) bool {
	return cluster == dir.cfg.Self.Cluster || slices.Contains(dir.cfg.Peers, cluster)
}

func (dir *directory) isPeer(cluster string) bool {
	return cluster != dir.cfg.Self.Cluster && dir.inMesh(cluster)
}

// admit accepts only nodes listed in their cluster's etcd, at the listed
// address.
func (dir *directory) admit(pool string) func(identity.NodeName, netip.Addr) error {
	return func(name identity.NodeName, address netip.Addr) error {
		if pool == clusterPool && name.Cluster != dir.cfg.Self.Cluster {
			return fmt.Errorf("node %s belongs to another cluster", name)
		}
		known, ok := dir.admitted.Load().nodes[name]
		if !ok {
			return fmt.Errorf("node %s is not in its cluster's etcd, or its cluster is not a peer", name)
		}
		if known != address {
			return fmt.Errorf("node %s is at %s, not at %s", name, known, address)
		}
		return nil
	}
}

// knownAddress reports whether address is a gossip port of a mesh node, so that
// a message cannot make this node send to arbitrary hosts.
func (dir *directory) knownAddress(address string) bool {
	at, err := netip.ParseAddrPort(address)
	if err != nil || (at.Port() != dir.cfg.Port && at.Port() != dir.cfg.MeshPort) {
		return false
	}
	return dir.addresses[at.Addr()]
}

// ownAddress returns this node's reply address in a pool.
func (dir *directory) ownAddress(pool string) string {
	port := dir.cfg.Port
	if pool == meshPool {
		port = dir.cfg.MeshPort
	}
	return netip.AddrPortFrom(dir.cfg.Address, port).String()
}
