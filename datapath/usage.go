package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"causeway/identity"
)

// Usage is the occupancy of a bounded resource.
type Usage struct {
	// Name is listed in docs/use/sizing.md.
	Name           string
	Used, Capacity int
	// Extended is the part of Used that is in a connection table's extensions.
	Extended int
	// Lost counts the entries that were rejected or evicted, as far as that is known.
	Lost uint64
	// Heaviest is an IP of the pod or node that has the most entries, if known.
	Heaviest     netip.Addr
	HeaviestUsed int
}

// A gauge measures one map. gauges.go has them all.
type gauge struct {
	resource, pin string
	// count may take a second. It returns the zero value while the map does not exist.
	count func() (Usage, error)
	// lost is cheap, and nil if losses cannot be known.
	lost func() uint64
	// writes is set if only this process changes the map.
	writes func() uint64

	// The remaining fields describe the last count.
	usage            Usage
	at               time.Time
	took             time.Duration
	lostAt, writesAt uint64
}

const (
	countInterval = 30 * time.Second
	// countPause times a count's duration passes before the next, which limits a map
	// to 0.2 % of a CPU, or ten times that while it has losses.
	countPause = 500
)

func valueOf(counter func() uint64) uint64 {
	if counter == nil {
		return 0
	}
	return counter()
}

func (g *gauge) isDue(now time.Time) bool {
	age := now.Sub(g.at)
	switch {
	case g.usage.Capacity == 0:
		return true
	case valueOf(g.lost) != g.lostAt: // Find the heaviest pod while it is there.
		return age >= g.took*countPause/10
	case g.writes != nil && g.writes() == g.writesAt:
		return false
	}
	return age >= max(countInterval, g.took*countPause)
}

// Meter measures the bounded maps, apart from the connection tables and those in
// [Datapath.MapUsage]. The kernel does not count a map's entries, so it reads them.
type Meter struct {
	mu     sync.Mutex // guards the gauges' usage
	gauges []*gauge
}

// NewMeter returns a meter that has counted nothing yet. pods lists the node's pods.
func (d *Datapath) NewMeter(pods func() []identity.Endpoint) *Meter {
	return &Meter{gauges: d.gauges(pods)}
}

// Count counts the maps that are due, and removes expired DNS answers and sessions
// from them. Call it every few seconds, from one goroutine.
func (m *Meter) Count(now time.Time) (err error) {
	for _, g := range m.gauges {
		if !g.isDue(now) {
			continue
		}

		began := time.Now()
		lost := valueOf(g.lost)
		writes := valueOf(g.writes)
		usage, failed := g.count()
		g.at = now
		g.took = time.Since(began)
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("count %s: %w", g.pin, failed))
			continue
		}

		m.mu.Lock()
		g.usage = usage
		g.lostAt = lost
		g.writesAt = writes
		m.mu.Unlock()
	}
	return err
}

// Read returns the last counts and the current losses, for each map. Maps may share
// a resource's name. It is cheap, and safe for concurrent use.
func (m *Meter) Read() []Usage {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := make([]Usage, len(m.gauges))
	for i, g := range m.gauges {
		all[i] = g.usage
		all[i].Name, all[i].Lost = g.resource, valueOf(g.lost)
	}
	return all
}
