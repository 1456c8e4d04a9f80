package gossip

import (
	stdlog "log"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
)

// poolSet holds the pools that this node is in: its cluster's and, on a speaker,
// the mesh's.
type poolSet struct {
	cfg      *Config
	dir      *directory
	deferred *callQueue
	prober   *probeResponder
	// common holds the keyring, inbox and callbacks that all pools share.
	common poolConfig
	// onClosed is called without Gossip.mu once a pool's port is free.
	onClosed func(pool string)

	active map[string]*pool
	// started is when the cluster pool was opened.
	started time.Time
	// closing holds the pools that are being left, which may take a second.
	// Their ports cannot be reused meanwhile.
	closing map[string]bool
	closers sync.WaitGroup
}

// open creates a pool. The caller adds it to active.
func (ps *poolSet) open(name string, port uint16, profile Profile) (*pool, error) {
	c := ps.common
	c.name, c.label, c.port, c.profile = name, ps.cfg.Mesh+"/"+name, port, profile
	if name == clusterPool {
		c.label += "/" + ps.cfg.Self.Cluster
	}
	c.self, c.address, c.log, c.meta = ps.cfg.Self, ps.cfg.Address, ps.cfg.Log, metaOf(ps.cfg, name)
	c.admit = ps.dir.admit(name)
	c.locate = ps.dir.locate
	c.transport = ps.listen
	return openPool(c)
}

// listen opens a gossip port, which also responds to Probe.
func (ps *poolSet) listen(at netip.AddrPort, log *stdlog.Logger) (memberlist.Transport, error) {
	if ps.cfg.transport != nil {
		return ps.cfg.transport(at, ps.prober.respond), nil
	}
	return listenAt(at, ps.prober.respond, ps.cfg.Dialer, log)
}

// leave leaves a pool in the background. A graceful leave takes up to a
// second.
func (ps *poolSet) leave(p *pool, announce bool) {
	delete(ps.active, p.name)
	ps.closing[p.name] = true
	ps.deferred.add(func() {
		ps.closers.Go(func() {
			if err := p.close(announce); err != nil {
				ps.cfg.Log.Warn("failed to close a gossip pool", "pool", p.name, "error", err)
			}
			ps.onClosed(p.name)
			p.wg.Wait()
		})
	})
}

// join contacts the first atMost of the named nodes, to join p through them.
func (ps *poolSet) join(p *pool, port uint16, names []identity.NodeName, atMost int) {
	for _, name := range names[:min(atMost, len(names))] {
		address := ps.dir.nodes[name].Address
		ps.deferred.add(func() { p.join(name, address, port) })
	}
}

// reply sends by TCP, in the background.
func (ps *poolSet) reply(pool, address string, msg []byte) {
	p := ps.active[pool]
	if p == nil || !ps.dir.knownAddress(address) {
		return
	}
	ps.deferred.add(func() { p.wg.Go(func() { p.sendReliable(address, msg) }) })
}

// byAddress returns the pool that an address belongs to, by its port.
func (ps *poolSet) byAddress(address string) *pool {
	if at, err := netip.ParseAddrPort(address); err == nil && at.Port() == ps.cfg.MeshPort {
		return ps.active[meshPool]
	}
	return ps.active[clusterPool]
}

// live returns the members of the cluster pool, including this node.
func (ps *poolSet) live() []identity.NodeName {
	live := []identity.NodeName{ps.cfg.Self}
	if p := ps.active[clusterPool]; p != nil {
		for name := range p.snapshot() {
			// A revoked node stays a member for as long as it responds to
			// memberlist.
			if _, known := ps.dir.nodes[name]; known && name != ps.cfg.Self {
				live = append(live, name)
			}
		}
	}
	return live
}

// meshMembers counts a cluster's members in the mesh pool.
func (ps *poolSet) meshMembers(cluster string) (n int) {
	if p := ps.active[meshPool]; p != nil {
		for name := range p.snapshot() {
			if name.Cluster == cluster {
				n++
			}
		}
	}
	return n
}

// allMembers returns the members of all pools that this node is in.
func (ps *poolSet) allMembers() map[identity.NodeName]member {
	all := map[identity.NodeName]member{}
	for _, p := range ps.active {
		for name, m := range p.snapshot() {
			if old, known := all[name]; !known || old.rtt == 0 {
				all[name] = m
			}
		}
	}
	return all
}

// blockedClusters returns the clusters that have members in the mesh pool, none
// of which responds to this node over UDP.
func (ps *poolSet) blockedClusters(now time.Time) (clusters []string) {
	p := ps.active[meshPool]
	if p == nil {
		return nil
	}
	blocked := p.udpBlocked(now)
	heard := map[string]bool{}
	for name := range p.snapshot() {
		heard[name.Cluster] = heard[name.Cluster] || !slices.Contains(blocked, name)
	}
	for cluster, ok := range heard {
		if !ok && cluster != ps.cfg.Self.Cluster && ps.dir.inMesh(cluster) {
			clusters = append(clusters, cluster)
		}
	}
	slices.Sort(clusters)
	return clusters
}
