package datapath

import (
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/internal/problem"
	"causeway/internal/wait"
)

const (
	// upkeepInterval is short enough to add a segment before a burst has filled the
	// last one.
	upkeepInterval = 500 * time.Millisecond
	// A table is swept within these intervals, so that it costs 0.5 % of a CPU.
	minSweepInterval, maxSweepInterval = 5 * time.Second, time.Minute
	// Adoption is repeated ever less often. The previous agent's programs stay
	// attached for a while, and later only races leave entries without a slot.
	minAdoptionInterval, maxAdoptionInterval = 5 * time.Second, 30 * time.Minute
	// growthSample is the number of slots that tell whether a segment is filling.
	growthSample = 256
)

// connUsage is the result of a sweep. It includes the rejections so that they are
// never reported with the heaviest client of an earlier time.
type connUsage struct {
	open, extended uint32
	connRejections
	peaks [sweepConnTallyTALLIES]sweepConnPeak
}

// connRejections counts the connections that got no slot, or no NAT port.
type connRejections struct{ slots, ports uint64 }

// Connections returns the open connections in each table, and the NAT ports to the
// busiest backend, as of the last sweep of [Datapath.KeepConnections].
func (d *Datapath) Connections() (all []Usage) {
	add := func(name string, open, limit uint32, rejected uint64, heaviest sweepConnPeak) {
		u := Usage{Name: name, Used: int(open), Capacity: int(limit), Lost: rejected}
		if heaviest.Count > 0 {
			u.Heaviest = bpfIpAddr(heaviest.Client).addr()
			u.HeaviestUsed = int(heaviest.Count)
		}
		all = append(all, u)
	}
	for i := range d.conns.tables {
		t := d.conns.tables[i].Load()
		if t == nil {
			continue
		}
		u := t.usage.Load()
		add(t.resource, u.open, d.conns.limit, u.slots, u.peaks[sweepConnTallyTALLY_CLIENT])
		all[len(all)-1].Extended = int(u.extended)
		if t.id == sweepConnTableCONN_NAT {
			add("nat-ports", u.peaks[sweepConnTallyTALLY_BACKEND].Count, uint32(d.ports.current.Load().count),
				u.ports, u.peaks[sweepConnTallyTALLY_PAIR])
		}
	}
	return all
}

// KeepConnections maintains the connection tables until ctx ends: it adopts the
// entries without a slot, grows and shrinks the tables, counts their use and
// follows the ephemeral port range. The programs free entries without it. It must
// run in the node's network namespace. Failures are among [Datapath.Problems].
func (d *Datapath) KeepConnections(ctx context.Context) error {
	for {
		err := errors.Join(d.ports.follow(), d.conns.each((*connTable).upkeep))
		before := d.conns.failure.Set(err)
		if err != nil && before == nil {
			d.log.Error("failed to maintain the connection tables", "error", err)
		}
		if !wait.Sleep(ctx, wait.Aligned(upkeepInterval)) {
			return nil
		}
	}
}

func (c *connTables) problems() problem.List {
	return c.failure.Report(func(err error) problem.Problem {
		return problem.New(problem.Datapath, "the connection tables may not grow, and their usage is outdated: %v", err)
	})
}

func (c *connTables) each(do func(*connTable) error) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.tables {
		if t := c.tables[i].Load(); t != nil {
			err = errors.Join(err, do(t))
		}
	}
	return err
}

// upkeep does the work that is due.
func (t *connTable) upkeep() error {
	if now := uptime(); now >= t.nextAdoption {
		if err := t.adopt(0); err != nil {
			return err
		}
		t.nextAdoption = uptime() + min(max(2*(now-t.started), minAdoptionInterval), maxAdoptionInterval)
	}

	rejections, err := t.countRejections()
	interval := min(max(200*t.sweepCost, minSweepInterval), maxSweepInterval)
	if rejections != t.usage.Load().connRejections {
		interval = min(10*t.sweepCost, minSweepInterval)
	}
	if uptime()-t.swept >= interval {
		err = errors.Join(err, t.sweepAll(0))
	}
	return errors.Join(err, t.growIfFilling())
}

func (t *connTable) countRejections() (r connRejections, _ error) {
	var perCPU []uint64
	if err := t.all.rejections.Lookup(uint32(t.id), &perCPU); err != nil {
		return r, fmt.Errorf("count the rejected %s: %w", t.resource, err)
	}

	for _, n := range perCPU {
		r.slots += n
	}

	if t.id != sweepConnTableCONN_NAT {
		return r, nil
	}

	for direction := range directions {
		drops, err := sumDrops(t.all.drops, uint32(bpfDropReasonDROP_NO_NAT_PORT)*2+uint32(direction))
		if err != nil {
			return r, err
		}
		r.ports += drops.Packets
	}
	return r, nil
}

// sweepAll sweeps every segment, and removes the last one in two steps if it is
// not needed: a program may be adding to it during the sweep that finds it empty.
func (t *connTable) sweepAll(later time.Duration) (err error) {
	var usage connUsage
	var open, kept [connSegments]uint32
	began := uptime()
	r := t.request(sweepConnJobCONN_SWEEP, later)
	usage.connRejections, err = t.countRejections()
	for i := 0; i < t.segments && err == nil; i++ {
		open[i], kept[i], err = t.sweep(r, i, 0, t.sizes[i])
		usage.open += open[i]
	}

	if err != nil {
		return err
	}

	usage.peaks = r.Peaks
	usage.extended = usage.open - open[0]
	t.usage.Store(&usage)
	t.swept, t.sweepCost = uptime(), uptime()-began

	last := t.segments - 1
	unneeded := last > 0 && kept[last] == 0 && (t.limit(last) == 0 || open[last-1] < t.limit(last-1)/8)
	if unneeded && t.draining {
		inUse, err := t.holdsEntries(last)
		if err == nil && !inUse {
			return t.shrink()
		}
		t.nextAdoption = min(t.nextAdoption, uptime()+maxSweepInterval)
		return err
	}
	t.draining = unneeded
	return t.writeLimits()
}

// growIfFilling adds a segment once about a quarter of each one is open, well
// before one client has reached its share. It samples the highest slots, which fill
// first.
func (t *connTable) growIfFilling() error {
	last := t.segments - 1
	if t.draining {
		last--
	}

	if t.limit(last+1) == 0 {
		return nil
	}

	for segment := last; segment >= 0; segment-- {
		size := t.sizes[segment]
		open, _, err := t.sweep(t.request(sweepConnJobCONN_SWEEP, 0), segment, size-growthSample, size)
		if err != nil || open < growthSample/4 {
			return err
		}
	}

	if t.draining {
		t.draining = false
	} else if err := t.grow(); err != nil {
		return fmt.Errorf("enlarge the table of %s; check the agent's memory limit: %w",
			t.resource, err)
	}
	return t.writeLimits()
}
