package reconcile

import (
	"slices"
	"sync"
)

// Group collects prune and overflow callbacks from an agent's reconcilers and
// other components. The zero value is ready to use. It is safe for concurrent
// use, because peer watches are already running while reconcilers start.
type Group struct {
	mu        sync.Mutex
	prunes    []func()
	overflows []func() map[string]int
}

// OnPrune registers prune to be called whenever stale entries may be removed.
func (g *Group) OnPrune(prune func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.prunes = append(g.prunes, prune)
}

// Prune calls all registered prune functions.
func (g *Group) Prune() {
	g.mu.Lock()
	prunes := slices.Clone(g.prunes)
	g.mu.Unlock()
	for _, prune := range prunes {
		prune()
	}
}

// OnOverflow registers a reconciler's Overflow method.
func (g *Group) OnOverflow(overflow func() map[string]int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.overflows = append(g.overflows, overflow)
}

// Overflow returns the number of rows that wait for room in all reconcilers, by
// map name.
func (g *Group) Overflow() map[string]int {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := map[string]int{}
	for _, overflow := range g.overflows {
		for name, n := range overflow() {
			all[name] += n
		}
	}
	return all
}
