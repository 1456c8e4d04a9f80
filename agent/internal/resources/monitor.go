// Package resources turns readings of a node's bounded resources into usage and
// problems for the status. It does no I/O, and enforces no limit.
package resources

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
)

const (
	// recent is how long a loss remains a problem.
	recent = time.Minute
	// nearlyFull is also the threshold of the alert CausewayResourceFilling.
	nearlyFull = 0.9
)

// Monitor tracks resources over time. The zero value is ready, and is safe for
// concurrent use.
type Monitor struct {
	// mu is held while sources run: readings that overtook each other would look
	// like a counter that has restarted.
	mu      sync.Mutex
	sources []func() []api.ResourceUsage
	history map[string]*history
	// problems dates those of the last call of Read.
	problems problem.Latest
}

// history is a resource's latest run of losses.
type history struct {
	counter uint64 // Lost at the last reading
	lost    uint64 // during the run
	last    time.Time
	// atLoss is kept because the heaviest consumer may be gone when somebody asks.
	atLoss api.ResourceUsage
}

// Add registers a source of readings.
// Sources count a BPF map every 30 s, or less often if it is large, and report the capacity 0
// for one that the node does not use.
func (m *Monitor) Add(source func() []api.ResourceUsage) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sources = append(m.sources, source)
}

// Read calls the sources. It returns their resources sorted by name, and a problem
// for each that has a recent loss or is nearly full. A loss dates from the call
// that first sees it, so call Read periodically.
func (m *Monitor) Read(now time.Time) (usage []api.ResourceUsage, problems problem.List) {
	m.mu.Lock()
	defer m.mu.Unlock()
	readings := m.collect()
	for _, name := range slices.Sorted(maps.Keys(readings)) {
		u := readings[name]
		u.BestEffort = u.BestEffort || kinds[name].bestEffort
		usage = append(usage, u)
		switch h := m.record(u, now); {
		case u.BestEffort, kinds[name].ownProblem:
		case h.lost > 0:
			problems = append(problems, describe(h.atLoss, fmt.Sprintf("recently rejected or evicted %d", h.lost)))
		case fullness(u) > nearlyFull:
			problems = append(problems, describe(u, "is nearly full"))
		}
	}

	m.problems.Set(problems...)
	return usage, m.problems.Problems()
}

// collect merges readings of the same name into the fullest, with all their losses.
func (m *Monitor) collect() map[string]api.ResourceUsage {
	readings := map[string]api.ResourceUsage{}
	for _, source := range m.sources {
		for _, u := range source() {
			other := readings[u.Name]
			lost := u.Lost + other.Lost
			if fullness(other) > fullness(u) {
				u = other
			}
			u.Lost = lost
			readings[u.Name] = u
		}
	}
	return readings
}

func (m *Monitor) record(u api.ResourceUsage, now time.Time) *history {
	h := m.history[u.Name]
	if h == nil {
		// Pinned maps and companions have counted since before the agent started.
		h = &history{counter: u.Lost}
		if m.history == nil {
			m.history = map[string]*history{}
		}
		m.history[u.Name] = h
	}
	if now.Sub(h.last) >= recent {
		h.lost = 0
	}
	if u.Lost > h.counter {
		h.lost = h.lost + u.Lost - h.counter
		h.last = now
		h.atLoss = u
	} else if u.Heaviest != "" && u.HeaviestUsed >= h.atLoss.HeaviestUsed {
		h.atLoss = u // a source may need some time to find the heaviest consumer
	}
	h.counter = u.Lost
	return h
}

func fullness(u api.ResourceUsage) float64 {
	if u.Capacity <= 0 {
		return 0
	}
	return float64(u.Used) / float64(u.Capacity)
}

func describe(u api.ResourceUsage, state string) problem.Problem {
	text := "the resource " + u.Name + " " + state
	if u.Capacity > 0 {
		text += fmt.Sprintf(", with %d of %d in use", u.Used, u.Capacity)
	}
	if u.Heaviest != "" {
		text += "; the heaviest user is " + u.Heaviest
		if u.HeaviestUsed > 0 {
			text += fmt.Sprintf(" with %d", u.HeaviestUsed)
		}
	}

	p := problem.New(problem.ResourceExhausted, "%s", text)
	if k, ok := kinds[u.Name]; ok {
		p = problem.New(problem.ResourceExhausted, "%s; at the limit, %s", text, k.effect).Fix("%s", k.advice)
	}
	return p.About(problem.Object, u.Name)
}
