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
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/lb"
)

const (
	// A record without unanswered traffic only shows that its node is in use, which
	// is not urgent. Such records are applied on every usageReads-th read.
	usageReads = 10
	// loggedNodes limits the names in one log line.
	loggedNodes = 10
)

// Tables is the part of [table.Tables] that this package uses. The whole type
// would make it slow to compile.
type Tables struct {
	DB           *statedb.DB
	Nodes        table.Table[identity.Node]
	Targets      table.Table[lb.Target]
	HasTargetsAt func(txn statedb.ReadTxn, node identity.NodeName) bool
}

// Config configures a [Checker].
type Config struct {
	Tables Tables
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
	// Used, if not nil, is called every few seconds with each cluster that has had
	// traffic from this node since the last call.
	Used func(cluster string)
	// Changed receives all verdicts whenever one changes. It may call Accuse.
	Changed func(map[identity.NodeName]Verdict)
}

// Checker probes nodes. It is safe for concurrent use.
type Checker struct {
	cfg Config

	// save writes the state file.
	save func(failed map[identity.NodeName]time.Time) error

	// These belong to Run.
	sampler sampler
	// failed has the unreachable nodes of the last report. unsaved passes them to
	// the goroutine that writes the file.
	failed  map[identity.NodeName]time.Time
	unsaved chan map[identity.NodeName]time.Time

	// mu is not held during calls to cfg.Changed, whose locks may therefore be held
	// during calls to Accuse.
	mu       sync.Mutex
	schedule *schedule
	// byName and byAddress index the nodes that can be probed. Only Run writes
	// them, so it reads them without mu.
	byName    map[identity.NodeName]*identity.Node
	byAddress map[netip.Addr]*identity.Node
	accused   Accusations
	probes    uint64
	failure   problem.Failure // of reading the activity
}

// New returns a Checker, after passing the previous run's verdicts to
// cfg.Changed. They stay pending until probes confirm or clear them.
func New(cfg Config) *Checker {
	var seed [32]byte
	_, _ = crand.Read(seed[:]) // never fails
	now := time.Now()
	c := &Checker{
		cfg: cfg, schedule: newSchedule(rand.New(rand.NewChaCha8(seed)), now), sampler: sampler{self: cfg.Self},
		save:    func(failed map[identity.NodeName]time.Time) error { return save(cfg.File, failed) },
		unsaved: make(chan map[identity.NodeName]time.Time, 1),
		byName:  map[identity.NodeName]*identity.Node{}, byAddress: map[netip.Addr]*identity.Node{},
	}
	for name, since := range load(cfg.File, cfg.Log) {
		t := c.schedule.add(name)
		t.failed = now.Add(-max(now.Sub(since), 0))
		c.schedule.publish(t, t.verdict())
	}
	if verdicts, changed := c.takeVerdicts(); changed {
		c.failed = failedNodes(verdicts)
		cfg.Changed(verdicts)
	}
	return c
}

// Run probes until ctx is done. Call it only once.
func (c *Checker) Run(ctx context.Context) error {
	tables := c.cfg.Tables
	txn := tables.DB.WriteTxn(tables.Nodes)
	nodes, err := tables.Nodes.Changes(txn)
	txn.Commit()
	if err != nil {
		return fmt.Errorf("watching the nodes table: %w", err)
	}
	defer nodes.Close()

	var saver sync.WaitGroup
	saver.Go(c.saveVerdicts)
	defer saver.Wait()
	defer close(c.unsaved)

	ticker := time.NewTimer(tick)
	defer ticker.Stop()
	for n, nextRead, reads := 0, 0, 0; ; n++ {
		read := tables.DB.ReadTxn()
		changes, _ := nodes.Next(read)
		for change := range changes {
			c.updateNode(&change.Object.Object, change.Deleted)
		}
		c.updateSample(read)
		reading := n == nextRead
		if reading {
			nextRead += activityTicks(c.readActivity(reads%usageReads == 0))
			reads++
		}
		c.step(reading)
		if !c.awaitTick(ctx, ticker) {
			return nil
		}
	}
}

// awaitTick repeats the unanswered probes until the next tick. It reports false if ctx is done.
func (c *Checker) awaitTick(ctx context.Context, ticker *time.Timer) bool {
	for again := c.unanswered(); ; {
		var repeat <-chan time.Time
		if len(again) > 0 {
			repeat = time.After(repeatInterval)
		}

		select {
		case <-repeat:
			again = c.unanswered()
			c.send(again)
		case <-ticker.C:
			ticker.Reset(wait.Aligned(tick))
			return true
		case <-ctx.Done():
			return false
		}
	}
}

func (c *Checker) unanswered() []probe {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.schedule.unanswered(time.Now())
}

// Accuse sets the nodes that gossip reports as failed.
func (c *Checker) Accuse(accused Accusations) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name := range c.accused {
		if _, still := accused[name]; !still && c.schedule.byName[name] != nil {
			c.schedule.setAccused(c.schedule.byName[name], false)
		}
	}
	c.accused = accused
	for name := range accused {
		c.applyAccusation(name)
	}
}

// applyAccusation verifies each accusation of a single node. Of an accused
// cluster it verifies only the tracked nodes, since the others have no
// connections to reset, and there may be thousands.
func (c *Checker) applyAccusation(name identity.NodeName) {
	single, accused := c.accused[name]
	if t := c.schedule.byName[name]; t != nil {
		c.schedule.setAccused(t, accused)
	} else if n := c.byName[name]; single && n != nil {
		c.track(n)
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
	t := c.track(n)
	t.traffic.used = time.Now()
	t.check()
}

// Verify reports whether a node has answered a probe that was sent after since, and
// otherwise has it checked at once. It is true for a node that probes say nothing about.
func (c *Checker) Verify(name identity.NodeName, since time.Time) bool {
	c.mu.Lock()
	n := c.byName[name]
	t := c.schedule.byName[name]
	verified := n == nil || c.passive(n) || (t != nil && !t.proven.Before(since))
	c.mu.Unlock()

	if !verified {
		c.Doubt(name)
	}
	return verified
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
	count := c.schedule.count
	return Stats{Watched: count[paceRoutine] + count[paceUnused] + count[paceRetry], Probes: c.probes}
}

// Problems describes why failures may be detected late.
func (c *Checker) Problems() problem.List {
	return c.failure.Report(func(err error) problem.Problem {
		return problem.New(problem.Datapath,
			"unreachable nodes may be detected late, because reading node activity failed: %v", err)
	})
}

// activityTicks returns the ticks between reads of the activity records. Each read
// copies all of them from the kernel, so it is less frequent if there are many.
func activityTicks(records int) int { return min(2+(records+500)/1000, 5) }

// readActivity passes the datapath's records to the schedule: all of them, or only
// those with unanswered traffic. It returns the number of all records.
func (c *Checker) readActivity(all bool) (records int) {
	now := time.Now()
	used := map[string]bool{}
	err := c.cfg.Activity(func(address netip.Addr, a Activity) {
		records++
		if !all && a.answered() {
			return
		}

		c.mu.Lock()
		defer c.mu.Unlock()
		t := c.schedule.byAddress[address]
		if n := c.byAddress[address]; t == nil && n != nil {
			t = c.track(n)
		}
		if t != nil && c.schedule.observe(t, a, now) {
			used[t.name.Cluster] = true
		}
	})
	if c.cfg.Used != nil {
		for cluster := range used {
			c.cfg.Used(cluster)
		}
	}

	c.failure.Set(err)
	return records
}

// step sends the probes that are due, and reports changed verdicts.
func (c *Checker) step(batch bool) {
	c.mu.Lock()
	due := c.schedule.tick(batch, time.Now())
	c.mu.Unlock()

	c.send(due)
	if verdicts, changed := c.takeVerdicts(); changed {
		c.report(verdicts)
	}
}

func (c *Checker) send(probes []probe) {
	c.mu.Lock()
	c.probes += uint64(len(probes))
	c.mu.Unlock()

	for _, p := range probes {
		// It counts as lost, as a pod's packet would be.
		if err := c.cfg.Probe(p.node, p.nonce); err != nil {
			c.cfg.Log.Debug("failed to send a probe", "to", p.node.NodeName(), "error", err)
		}
	}
}

// takeVerdicts returns a copy of the verdicts if any has changed since the last call.
func (c *Checker) takeVerdicts() (verdicts map[identity.NodeName]Verdict, changed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.schedule.changed {
		return nil, false
	}
	c.schedule.changed = false
	return maps.Clone(c.schedule.verdicts), true
}

func (c *Checker) report(verdicts map[identity.NodeName]Verdict) {
	before := c.failed
	failed := failedNodes(verdicts)
	c.failed = failed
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
	select {
	case <-c.unsaved: // It is outdated.
	default:
	}
	c.unsaved <- failed
}

// saveVerdicts writes the state file, so that a slow disk delays no probes.
func (c *Checker) saveVerdicts() {
	for failed := range c.unsaved {
		if err := c.save(failed); err != nil {
			c.cfg.Log.Warn("failed to save the list of unreachable nodes; a restart would briefly use them",
				"error", err)
		}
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
