package reconcile

import (
	"slices"
	"sync"
)

// Group collects prune and problem callbacks from an agent's reconcilers and
// other components. The zero value is ready to use. It is safe for concurrent
// use, because peer watches are already running while reconcilers start.
type Group struct {
	mu        sync.Mutex
	prunes    []func()
	problems  []source
	overflows []func() map[string]int
}

// source is a function that reports problems, and their ID.
type source struct {
	id     string
	report func() []string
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

// Ask is AskAs without an ID.
func (g *Group) Ask(problems ...func() []string) { g.AskAs("", problems...) }

// AskAs registers functions that report problems with the given ID, which is one
// of the agent API's Problem constants.
func (g *Group) AskAs(id string, problems ...func() []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, report := range problems {
		g.problems = append(g.problems, source{id, report})
	}
}

// Problems returns the problems from all registered functions, in registration
// order.
func (g *Group) Problems() (all []string) {
	for _, message := range g.ProblemsByID {
		all = append(all, message)
	}
	return all
}

// ProblemsByID yields the same problems as Problems, each with its ID.
func (g *Group) ProblemsByID(yield func(id, message string) bool) {
	g.mu.Lock()
	sources := slices.Clone(g.problems)
	g.mu.Unlock()
	for _, s := range sources {
		for _, message := range s.report() {
			if !yield(s.id, message) {
				return
			}
		}
	}
}
