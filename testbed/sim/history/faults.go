package history

import (
	"os"
	"path/filepath"
	"strings"
	"time"
)

func (p *player) stop(n *nodeModel) {
	if !n.stopped {
		p.world.KillAgent(n.Node)
		n.stopped = true
	}
}

// start leaves the node stopped if its agent refuses to run, which is one way to fail closed.
func (p *player) start(n *nodeModel) {
	if !n.stopped {
		return
	}
	if err := p.world.StartAgent(n.Node, n.skew); err != nil {
		p.logf("  the agent on %s does not start: %v", n.Node, err)
		return
	}

	n.stopped = false
	n.blind = true
	n.cluster.quiet = 0
	n.cluster.reachEtcd()
}

func (p *player) setCut(n *nodeModel, cut bool) {
	if n.cut != cut {
		p.world.Cut(n.Node, cut)
		n.cut = cut
	}
}

func (p *player) setFull(n *nodeModel, full bool) {
	if n.full != full {
		p.world.FillDisk(n.Node, full)
		n.full = full
	}
	if full {
		n.disk = nil // An agent discards the files that it cannot update.
	}
}

func (p *player) setEtcd(n *nodeModel, up bool) {
	if n.cluster.etcdDown == up {
		p.world.SetEtcd(n.Cluster, up)
		n.cluster.etcdDown = !up
	}
}

func (p *player) setSlow(n *nodeModel, reconciler string) {
	if n.slow != reconciler {
		p.world.Slow(n.Node, reconciler)
		n.slow = reconciler
	}
}

func (p *player) setStalled(n *nodeModel, stalled bool) {
	if c := n.cluster; c.kubernetes && c.stalled != stalled {
		p.world.StallSlices(n.Cluster, stalled)
		c.stalled = stalled
	}
}

func restart(p *player, n *nodeModel, _ []string) {
	p.stop(n)
	p.start(n)
}

func reboot(p *player, n *nodeModel, _ []string) {
	p.stop(n)
	p.world.PowerOff(n.Node)
	p.start(n)
}

// powerCut takes the power from a whole cluster. Its etcd and one node return, but not
// yet the controller of its EndpointSlices.
func powerCut(p *player, n *nodeModel, _ []string) {
	p.setStalled(n, true)
	p.setEtcd(n, false)
	for _, other := range n.cluster.nodes {
		p.stop(other)
		p.world.PowerOff(other.Node)
	}

	p.setEtcd(n, true)
	p.start(n)
}

func (p *player) changeRelease(n *nodeModel, previous bool) {
	p.world.SetRelease(n.Node, previous)
	restart(p, n, nil)
}

func skew(p *player, n *nodeModel, args []string) {
	n.skew, _ = time.ParseDuration(args[0])
	n.cluster.skewed = true
	restart(p, n, nil)
}

// heal ends the faults of a node and of its cluster's control plane.
func heal(p *player, n *nodeModel, _ []string) {
	p.setEtcd(n, true)
	p.setCut(n, false)
	p.setFull(n, false)
	p.setSlow(n, "")
	p.setStalled(n, false)
}

// damage reboots a node with half of a state file, and lose without it.
func damage(p *player, n *nodeModel, args []string) {
	p.rebootAfter(n, args[0], func(path string, size int64) error { return os.Truncate(path, size/2) })
}

func lose(p *player, n *nodeModel, args []string) {
	p.rebootAfter(n, args[0], func(path string, _ int64) error { return os.Remove(path) })
}

func (p *player) rebootAfter(n *nodeModel, file string, harm func(path string, size int64) error) {
	p.stop(n)
	p.world.PowerOff(n.Node)

	file = strings.NewReplacer("OWN", n.Cluster, "PEER", peersOf(n.Cluster)[0]).Replace(file)
	path := filepath.Join(p.world.StateDir(n.Node), file)
	if info, err := os.Stat(path); err == nil && harm(path, info.Size()) == nil {
		n.damage(file)
	}
	p.start(n)

	// An agent that refuses to start says to remove the file.
	if n.stopped && os.Remove(path) == nil {
		p.start(n)
	}
}

func wipeEtcd(p *player, n *nodeModel, _ []string) {
	p.world.WipeEtcd(n.Cluster)
	n.cluster.etcd = etcdCopy{}
}

// blackout stops all agents of a cluster, wipes its etcd, and starts one agent.
func blackout(p *player, n *nodeModel, _ []string) {
	for _, other := range n.cluster.nodes {
		p.stop(other)
	}
	wipeEtcd(p, n, nil)
	p.start(n)
}

func snapshotEtcd(p *player, n *nodeModel, _ []string) {
	if !n.cluster.etcdDown {
		p.world.SnapshotEtcd(n.Cluster)
		n.cluster.snapshot = new(n.cluster.etcd)
	}
}

func revertEtcd(p *player, n *nodeModel, _ []string) {
	c := n.cluster
	if c.snapshot != nil {
		p.world.RevertEtcd(n.Cluster)
		c.etcd = *c.snapshot
	}
}
