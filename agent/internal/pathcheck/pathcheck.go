// Package pathcheck finds out which nodes this node can reach through the tunnel.
//
// Gossip reports nodes and clusters that have failed for everybody. Most outages
// are partial, so each node also judges the nodes that it uses: it probes one
// when its traffic gets no replies, when gossip accuses it, and at a slow routine
// rate. The remote datapath answers the probes, so no agent or etcd is involved.
//
// It reads the node and target tables, and must not write rows. Its user passes
// the verdicts to [Merge].
package pathcheck

import (
	"context"
	crand "crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
)

const (
	// activityTicks is the number of ticks between reads of the activity records.
	activityTicks = 2
	// The tables are scanned at most every refreshInterval, and for no more than
	// 1/refreshCost of the time.
	refreshInterval = 500 * time.Millisecond
	refreshCost     = 1000
	// loggedNodes limits the names in one log line.
	loggedNodes = 10
)

// Config configures a [Checker].
type Config struct {
	Tables *table.Tables
	Self   identity.NodeName
	// Chained means that another plugin carries the traffic within the cluster.
	Chained bool
	// File keeps the unreachable nodes across a restart.
	File string
	Log  *slog.Logger

	// CanProbe reports whether Probe can address a node at all.
	CanProbe func(*identity.Node) bool
	// Probe sends a probe without blocking. Pass the replies to [Checker.Answered].
	Probe func(node *identity.Node, nonce uint64) error
	// Activity calls f with the record of each node address that had traffic.
	Activity func(f func(netip.Addr, Activity)) error
	// Changed receives all verdicts whenever one changes. It may call Accuse.
	Changed func(map[identity.NodeName]Verdict)
}

// Checker probes nodes. It is safe for concurrent use.
type Checker struct {
	cfg Config

	// These belong to Run.
	revisions   [2]statedb.Revision
	nextRefresh time.Time
	reported    map[identity.NodeName]Verdict

	mu       sync.Mutex
	schedule *schedule
	// byName and byAddress index the nodes that can be probed.
	byName    map[identity.NodeName]*identity.Node
	byAddress map[netip.Addr]*identity.Node
	accused   Accusations
	probes    uint64
	problem   string
}

// New returns a Checker, after passing the previous run's verdicts to
// cfg.Changed. They stay pending until probes confirm or clear them.
func New(cfg Config) *Checker {
	var seed [32]byte
	_, _ = crand.Read(seed[:]) // never fails
	c, now := &Checker{cfg: cfg}, time.Now()
	c.schedule = newSchedule(c.passive, rand.New(rand.NewChaCha8(seed)), now)
	saved, err := load(cfg.File)
	if err != nil {
		cfg.Log.Warn("ignoring the saved list of unreachable nodes", "file", cfg.File, "error", err)
	}
	for _, n := range saved {
		c.schedule.track(n.Node, nil).failed = now.Add(-max(now.Sub(n.Since), 0))
	}
	if c.reported = c.schedule.verdicts(); len(c.reported) > 0 {
		cfg.Changed(c.reported)
	}
	return c
}

// passive reports whether the tunnel to a node says nothing about its backends:
// another plugin carries their traffic, or it has no agent of its own.
func (c *Checker) passive(n *identity.Node) bool {
	return n.GossipKey == nil || c.cfg.Chained && n.Cluster == c.cfg.Self.Cluster
}

// Run probes until ctx is done.
func (c *Checker) Run(ctx context.Context) error {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for n := 0; ; n++ {
		c.refresh()
		if n%activityTicks == 0 {
			c.readActivity()
		}
		c.step()
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// Accuse sets the nodes that gossip reports as failed.
func (c *Checker) Accuse(accused Accusations) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.accused = accused
	c.applyAccusations()
}

// applyAccusations verifies each accusation of a single node. Of an accused
// cluster it verifies only the tracked nodes, since the others have no
// connections to reset, and there may be thousands.
func (c *Checker) applyAccusations() {
	for name, single := range c.accused {
		if n := c.byName[name]; single && n != nil {
			c.schedule.track(name, n)
		}
	}
	for _, t := range c.schedule.targets {
		_, accused := c.accused[t.name]
		t.setAccused(accused)
	}
}

// Doubt has a node checked at once, and then watched like one that is in use.
func (c *Checker) Doubt(name identity.NodeName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.byName[name]
	if n == nil || c.passive(n) {
		return
	}
	t := c.schedule.track(name, n)
	_, accused := c.accused[name]
	t.setAccused(accused)
	t.traffic.used = time.Now()
	t.check()
}

// Answered handles a probe's reply, and reports whether the probe was its own.
func (c *Checker) Answered(from netip.Addr, nonce uint64, at time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.schedule.reply(from, nonce, at)
}

// Stats describes the Checker's work.
type Stats struct {
	// Watched is the number of nodes that get routine probes or are unreachable.
	Watched int
	// Probes is the number of probes sent.
	Probes uint64
}

// Stats returns the current figures.
func (c *Checker) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	return Stats{Watched: c.schedule.routine + c.schedule.unreachable, Probes: c.probes}
}

// Problems describes why failures may be detected late.
func (c *Checker) Problems() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.problem == "" {
		return nil
	}
	return []string{c.problem}
}

// refresh rereads the nodes and the sample if the tables have changed.
func (c *Checker) refresh() {
	t, began := c.cfg.Tables, time.Now()
	if began.Before(c.nextRefresh) {
		return
	}
	read := t.DB.ReadTxn()
	revisions := [2]statedb.Revision{t.Nodes.Revision(read), t.Targets.Revision(read)}
	if revisions == c.revisions {
		return
	}
	c.revisions = revisions
	byName, byAddress := map[identity.NodeName]*identity.Node{}, map[netip.Addr]*identity.Node{}
	var active []*identity.Node
	for row := range t.Nodes.All(read) {
		if n := &row.Object; n.NodeName() != c.cfg.Self && c.cfg.CanProbe(n) {
			byName[n.NodeName()], byAddress[n.Address] = n, n
			if !c.passive(n) {
				active = append(active, n)
			}
		}
	}
	sampled := sample(c.cfg.Self, active, func(n identity.NodeName) bool { return t.HasTargetsAt(read, n) })
	c.nextRefresh = began.Add(max(refreshInterval, min(refreshCost*time.Since(began), 10*time.Second)))

	c.mu.Lock()
	defer c.mu.Unlock()
	c.byName, c.byAddress = byName, byAddress
	c.schedule.forget(func(t *target) bool { return t.node != nil && byName[t.name] == nil })
	for _, t := range c.schedule.targets {
		t.node, t.sampled = byName[t.name], false
	}
	for _, n := range sampled {
		c.schedule.track(n.NodeName(), n).sampled = true
	}
	c.applyAccusations()
}

// readActivity passes the datapath's records to the schedule.
func (c *Checker) readActivity() {
	now := time.Now()
	err := c.cfg.Activity(func(address netip.Addr, a Activity) {
		c.mu.Lock()
		defer c.mu.Unlock()
		n := c.byAddress[address]
		if n == nil {
			return
		}
		t := c.schedule.track(n.NodeName(), n)
		_, accused := c.accused[t.name]
		t.setAccused(accused)
		c.schedule.observe(t, a, now)
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.problem = ""; err != nil {
		c.problem = fmt.Sprintf("unreachable nodes may be detected late, because reading node activity failed: %v", err)
	}
}

// step sends the probes that are due, and reports changed verdicts.
func (c *Checker) step() {
	c.mu.Lock()
	now := time.Now()
	c.schedule.forget(func(t *target) bool { return c.schedule.idle(t, now) })
	due, verdicts := c.schedule.tick(now), c.schedule.verdicts()
	c.probes += uint64(len(due))
	c.mu.Unlock()

	for _, p := range due {
		// It counts as lost, as a pod's packet would be.
		if err := c.cfg.Probe(p.node, p.nonce); err != nil {
			c.cfg.Log.Debug("failed to send a probe", "to", p.node.NodeName(), "error", err)
		}
	}
	if !maps.Equal(verdicts, c.reported) {
		c.report(verdicts)
	}
}

func (c *Checker) report(verdicts map[identity.NodeName]Verdict) {
	before, failed := failedNodes(c.reported), failedNodes(verdicts)
	c.reported = verdicts
	c.cfg.Changed(verdicts)
	if maps.Equal(before, failed) {
		return
	}
	if names := missingFrom(before, failed); len(names) > 0 {
		c.cfg.Log.Warn("nodes do not respond through the tunnel; their backends get no new connections from this node",
			"count", len(names), "nodes", names[:min(len(names), loggedNodes)])
	}
	if names := missingFrom(failed, before); len(names) > 0 {
		c.cfg.Log.Info("unreachable nodes respond again, or were removed",
			"count", len(names), "nodes", names[:min(len(names), loggedNodes)])
	}
	if err := save(c.cfg.File, failed); err != nil {
		c.cfg.Log.Warn("failed to save the list of unreachable nodes; a restart would briefly use them", "error", err)
	}
}

// missingFrom returns the sorted names that b has and a lacks.
func missingFrom(a, b map[identity.NodeName]time.Time) (names []string) {
	for name := range b {
		if _, ok := a[name]; !ok {
			names = append(names, name.String())
		}
	}
	slices.Sort(names)
	return names
}
