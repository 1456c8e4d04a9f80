package problems

import (
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/observe/api"
)

const (
	// scanAlwaysUpTo is the number of Service declarations that every status scans itself.
	scanAlwaysUpTo = 1000
	// scanWait is how long a status waits for a larger scan, if the one before it is recent.
	scanWait = 300 * time.Millisecond
	// maxScanAge is the age up to which a scan is recent.
	maxScanAge = 15 * time.Second
	// scanRest is the pause after a larger scan, as a multiple of its duration.
	scanRest = 4
)

// A scan is a rule that reads every Service. With thousands of them on a busy node that takes
// seconds, so all callers share one run, and get the previous result while it lasts.
type scan struct {
	tables *table.Tables
	rule   func(*api.Status) problem.List

	mu      sync.Mutex
	latest  problem.List
	began   time.Time // of the run that found latest
	next    time.Time
	running chan struct{}
}

// scanning returns the section of such a rule, which may read only the status's cluster and peers.
func scanning(tables *table.Tables, rule func(*api.Status) problem.List) func(*api.Status) problem.List {
	return (&scan{tables: tables, rule: rule}).problems
}

func (c *scan) problems(s *api.Status) problem.List {
	if c.tables.Services.NumObjects(c.tables.DB.ReadTxn()) <= scanAlwaysUpTo {
		return c.rule(s)
	}

	if running, recent := c.start(s); running != nil {
		var impatience <-chan time.Time
		if recent {
			impatience = time.After(scanWait)
		}
		select {
		case <-running:
		case <-impatience:
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.latest)
}

// start begins a run if one is due, and returns the channel that the current run closes, if any.
func (c *scan) start(s *api.Status) (running <-chan struct{}, recent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	recent = time.Since(c.began) < maxScanAge
	if c.running == nil && (!recent || !time.Now().Before(c.next)) {
		c.running = make(chan struct{})
		go c.run(&api.Status{Cluster: s.Cluster, Peers: slices.Clone(s.Peers)})
	}
	return c.running, recent
}

func (c *scan) run(s *api.Status) {
	began := time.Now()
	found := c.rule(s)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.latest = found
	c.began = began
	c.next = time.Now().Add(scanRest * time.Since(began))
	close(c.running)
	c.running = nil
}
