package pathcheck

import (
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
)

// passive reports whether the tunnel to a node says nothing about its backends:
// another plugin carries their traffic, or it has no agent of its own.
func (c *Checker) passive(n *identity.Node) bool {
	return n.GossipKey == nil || (c.cfg.Chained && n.Cluster == c.cfg.Self.Cluster)
}

// track returns a node's target, which it creates if needed, and wakes. The caller
// holds mu.
func (c *Checker) track(n *identity.Node) *target {
	t := c.schedule.byName[n.NodeName()]
	if t == nil {
		t = c.schedule.add(n.NodeName())
	}
	t.passive = c.passive(n)
	c.schedule.setNode(t, n)
	c.applyAccusation(t.name)
	return t
}

// updateNode applies a change of the nodes table. It is not throttled, because a
// node's replies count only from its current address.
func (c *Checker) updateNode(n *identity.Node, deleted bool) {
	name := n.NodeName()
	deleted = deleted || name == c.cfg.Self || !c.cfg.CanProbe(n)
	c.sampler.nodesChanged()

	c.mu.Lock()
	defer c.mu.Unlock()
	// Another node may have taken over the address.
	if old := c.byName[name]; old != nil && c.byAddress[old.Address] == old {
		delete(c.byAddress, old.Address)
	}
	t := c.schedule.byName[name]
	if deleted {
		delete(c.byName, name)
		if t != nil {
			c.schedule.forget(t)
		}
		return
	}
	c.byName[name] = n
	c.byAddress[n.Address] = n
	if t != nil || c.accused[name] {
		c.track(n)
	}
}

// updateSample chooses the nodes to probe without traffic again, if that is due.
func (c *Checker) updateSample(read statedb.ReadTxn) {
	tables := c.cfg.Tables
	before := c.sampler.chosen
	if !c.sampler.due(tables.Targets.Revision(read), time.Now()) {
		return
	}
	active := func(yield func(*identity.Node) bool) {
		for _, n := range c.byName {
			if !c.passive(n) && !yield(n) {
				return
			}
		}
	}
	hasBackends := func(n identity.NodeName) bool { return tables.HasTargetsAt(read, n) }
	chosen := c.sampler.choose(active, hasBackends, time.Now())
	if slices.Equal(chosen, before) {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range before {
		if t := c.schedule.byName[n.NodeName()]; t != nil {
			t.sampled = false
		}
	}
	for _, n := range chosen {
		c.track(n).sampled = true
	}
}
