package host

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"os"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/tunnel/internal/conntrack"
)

const (
	// The table's size is polled at these intervals while it is small or large.
	guardIdlePoll, guardBusyPoll = 250 * time.Millisecond, 50 * time.Millisecond
	// Censuses take at most 1/guardDuty of the time, averaged over guardWindow.
	guardDuty, guardWindow = 20, 2 * time.Minute
)

// ConntrackUsage is the use of the conntrack table, or of the masquerade ports for
// the busiest destination.
type ConntrackUsage struct {
	Used, Capacity int
	// Dropped counts the connections that found no room, and Rejected those of
	// pods that were over their share, since the guard started.
	Dropped, Rejected uint64
	// Heaviest is invalid while the table is too small to matter.
	Heaviest     netip.Addr
	HeaviestUsed int
}

// ConntrackGuard keeps one pod from using up the conntrack table, or the masquerade
// ports for a destination. nftables' "ct count" would walk a list for each new
// connection. The guard instead polls the table's size, counts the entries of a
// large table, and has rules only while a pod is over its share.
//
// A pod's share is twice the entries that remain free. Beyond it, the guard deletes the pod's
// closed entries, after 5 s also unanswered ones and single UDP exchanges, and only then
// rejects connections. Since it polls, bursts overshoot and rejections end late.
type ConntrackGuard struct {
	firewall *Firewall
	hasPod   func(netip.Addr) bool
	blocks   blockList
	limit    int // replaces nf_conntrack_max in tests, which must not change it

	count, max *os.File
	drops      ConntrackDrops // at the last census
	// The next census is due at a time, or when the table has grown by headroom
	// from its lowest size. It waits until earlier ones are paid for.
	due, paid        time.Time
	lowest, headroom int

	mu           sync.Mutex
	table, ports ConntrackUsage
	err          error
}

// ConntrackGuard returns a guard for the firewall's network namespace. Without
// FirewallConfig.PodCIDRs it only measures. hasPod reports whether a pod has an IP.
func (f *Firewall) ConntrackGuard(hasPod func(netip.Addr) bool) *ConntrackGuard {
	g := &ConntrackGuard{firewall: f, hasPod: hasPod, blocks: blockList{firewall: f}}
	g.ports.Capacity = lastPort - int(cmp.Or(f.firstPort, firstPort)) + 1
	return g
}

// Usage returns the latest measurements, and why shares are not enforced.
func (g *ConntrackGuard) Usage() (table, ports ConntrackUsage, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.table, g.ports, g.err
}

// Run guards the table until ctx is done. Its rules do not outlast it.
func (g *ConntrackGuard) Run(ctx context.Context) {
	for g.firewall.netns.Run(g.open) != nil { // nf_conntrack is not loaded
		if !wait.Sleep(ctx, 10*time.Second) {
			return
		}
	}
	defer g.count.Close()
	defer g.max.Close()
	defer g.blocks.close()
	for ctx.Err() == nil {
		wait.Sleep(ctx, g.poll())
	}
}

func (g *ConntrackGuard) open() (err error) {
	if g.count, err = os.Open(conntrackSysctls + "count"); err != nil {
		return err
	}
	if g.max, err = os.Open(conntrackSysctls + "max"); err != nil {
		g.count.Close()
	}
	return err
}

// poll returns the time until its next call.
func (g *ConntrackGuard) poll() time.Duration {
	table, ports, err := g.Usage()
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.table = table
		g.ports = ports
		g.err = err
	}()
	table.Used, table.Capacity = readInt(g.count), cmp.Or(g.limit, readInt(g.max))
	entries := cmp.Or(table.Capacity, 1<<28) // 0 means no limit
	if table.Used < min(entries, ports.Capacity)/4 && len(g.blocks.clients) == 0 {
		table.Heaviest = netip.Addr{}
		table.HeaviestUsed = 0
		ports.Heaviest = netip.Addr{}
		ports.HeaviestUsed = 0
		ports.Used = 0
		g.due = time.Time{}
		err = nil
		return wait.Aligned(guardIdlePoll)
	}
	now := time.Now()
	g.lowest = min(g.lowest, table.Used)
	if now.Before(g.paid) || (now.Before(g.due) && table.Used < g.lowest+g.headroom) {
		return guardBusyPoll
	}
	census := &conntrack.Census{Entries: entries, Ports: ports.Capacity, Pods: g.firewall.podCIDRs}
	err = g.firewall.netns.Run(func() error { return g.enforce(census, &table, &ports) })
	g.lowest, g.headroom = table.Used, census.Headroom()
	g.schedule(now, len(g.blocks.clients) > 0 || len(census.Wasteful()) > 0)
	return guardBusyPoll
}

// schedule plans the census after the one that began at start.
func (g *ConntrackGuard) schedule(start time.Time, scarce bool) {
	cost := guardDuty * time.Since(start)
	if earliest := start.Add(-guardWindow); g.paid.Before(earliest) {
		g.paid = earliest
	}
	g.paid = g.paid.Add(cost)
	g.due = start.Add(max(5*time.Second, 5*cost))
	if scarce {
		g.due = start.Add(max(time.Second/2, cost*3/2))
	}
}

// enforce takes a census, acts on it and updates the usage. It runs in the
// firewall's network namespace.
func (g *ConntrackGuard) enforce(c *conntrack.Census, table, ports *ConntrackUsage) error {
	c.Timeouts = conntrack.Timeouts{SynSent: conntrackSysctl("tcp_timeout_syn_sent"), UDP: conntrackSysctl("udp_timeout")}
	if err := conntrack.Walk(func(e conntrack.Entry) bool { c.Add(e); return false }); err != nil {
		g.blocks.close()
		return err
	}
	err := g.blocks.replace(c.OverShare(), &table.Rejected, &ports.Rejected)

	table.Heaviest, table.HeaviestUsed, _ = c.Heaviest(conntrack.Destination{})
	to, taken, active := c.Busiest()
	ports.Used = active
	ports.Heaviest = (netip.Addr{})
	ports.HeaviestUsed = 0
	if taken > 0 {
		ports.Heaviest, _, ports.HeaviestUsed = c.Heaviest(to)
	}
	// The kernel's counters also count races between packets, so they are
	// evidence only together with a shortage.
	drops := g.newDrops()
	if table.Used > c.Entries/10*9 {
		table.Dropped += drops.Full
	}
	if taken > c.Ports/2 {
		ports.Dropped += drops.NoPort
	}
	return errors.Join(err, g.reclaim(c, drops.NoPort > 0))
}

// reclaim deletes the entries that pods over their share no longer need.
func (g *ConntrackGuard) reclaim(c *conntrack.Census, needPorts bool) error {
	// A pod reuses its own closed ports, and the server may still have them in
	// TIME_WAIT, so they are freed only when another connection has found none.
	wasteful := c.Wasteful()
	maps.DeleteFunc(wasteful, func(client conntrack.Client, _ bool) bool { return client.To.Address.IsValid() && !needPorts })
	// A deleted pod's connections may look open for days. The next pod with its IP
	// must not inherit them.
	gone := map[netip.Addr]bool{}
	for _, client := range g.blocks.clients {
		if !g.hasPod(client.Source) {
			gone[client.Source] = true
		}
	}
	if len(wasteful)+len(gone) == 0 {
		return nil
	}
	return conntrack.Walk(func(e conntrack.Entry) bool {
		return (gone[e.Source] && e.Masqueraded()) || (c.Timeouts.Finished(e) &&
			(wasteful[conntrack.Client{Source: e.Source}] || wasteful[conntrack.Client{Source: e.Source, To: e.To}]))
	})
}

// newDrops returns the kernel's drops since the previous census of this busy period.
func (g *ConntrackGuard) newDrops() (since ConntrackDrops) {
	now, err := g.firewall.ConntrackDrops()
	if err != nil {
		return since
	}
	if !g.due.IsZero() {
		since.NoPort = now.NoPort - min(g.drops.NoPort, now.NoPort)
		since.Full = now.Full - min(g.drops.Full, now.Full)
	}
	g.drops = now
	return since
}
