// Package gate evaluates network policy in the proxy: for backends, HTTP requests,
// SNI and DNS queries. It holds the rule sets that the agent sends, and reads a
// pod's set and a peer's identity from the BPF maps, so that it agrees with the
// datapath. It forwards no traffic.
package gate

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb/l7/state"
	"causeway/policy"
)

// Kernel gives access to the node's BPF policy maps. datapath.PolicyView
// implements it.
type Kernel interface {
	Detour(from netip.AddrPort, at netip.Addr, protocol policy.Protocol) (policy.Sighting, error)
	Standing(*policy.Sighting) (policy.Standing, error)
	Admit(pod, address netip.Addr, peers []policy.ID, lasting time.Duration) error
	Deny(policy.Sighting, policy.Denial) error
}

// answerCache is a Kernel that keeps DNS answers for rules that are added later.
type answerCache interface {
	RecordAnswer(pod netip.Addr, name string, addresses []netip.Addr, lasting time.Duration) error
}

// Gate holds a proxy's policy state. It is safe for concurrent use.
type Gate struct {
	open func(dir string) (Kernel, error)
	log  *slog.Logger
	// inUse: some pod of the node has a policy. era ends verdicts when it counts up.
	inUse atomic.Bool
	era   atomic.Uint64

	mu      sync.Mutex
	dir     string
	kernel  Kernel
	sets    map[policy.ID]*policy.Set
	stale   map[policy.ID]*policy.Set // not told again since the last Reset
	changed chan struct{}
}

// New returns a gate that opens the BPF maps on first use.
func New(open func(dir string) (Kernel, error), log *slog.Logger) *Gate {
	return &Gate{open: open, log: log, sets: map[policy.ID]*policy.Set{}, changed: make(chan struct{})}
}

// Apply applies the policy-related updates and ignores the rest.
func (g *Gate) Apply(updates []state.Update) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, u := range updates {
		switch {
		case u.Reset:
			g.stale = maps.Clone(g.sets)
		case u.Synced:
			maps.DeleteFunc(g.sets, func(id policy.ID, _ *policy.Set) bool { return g.stale[id] != nil })
			g.stale = nil
		case u.Self != nil:
			g.dir = u.Self.Maps
		case u.Set != nil:
			g.sets[u.Set.ID] = u.Set
			delete(g.stale, u.Set.ID)
			g.Tick()
		case u.SetGone != nil:
			delete(g.sets, *u.SetGone)
		}
	}
	g.inUse.Store(len(g.sets) > 0)
	close(g.changed)
	g.changed = make(chan struct{})
}

// Tick invalidates all cached verdicts. Call it about ten times per second.
func (g *Gate) Tick() { g.era.Add(1) }

// InUse reports whether any pod on the node has a policy.
func (g *Gate) InUse() bool { return g.inUse.Load() }

// Open opens all BPF maps now, for a caller that is about to lose the permission.
func (g *Gate) Open() error {
	kernel, err := g.maps()
	if lazy, ok := kernel.(interface{ CacheAnswers() error }); ok && err == nil {
		return lazy.CacheAnswers()
	}
	return err
}

func (g *Gate) maps() (Kernel, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.kernel != nil {
		return g.kernel, nil
	}
	if g.open == nil || g.dir == "" {
		return nil, errors.New("the agent has not sent the location of the BPF maps")
	}
	kernel, err := g.open(g.dir)
	if err == nil {
		g.kernel = kernel
	}
	return kernel, err
}

// setWait is how long a set is waited for: the kernel may have it before the proxy does.
const setWait = 2 * time.Second

// noRules is the set of pods that have none.
var noRules = &policy.Set{}

func (g *Gate) set(id policy.ID) (*policy.Set, error) {
	if id == policy.NoSet {
		return noRules, nil
	}
	for until := time.Now().Add(setWait); id != policy.ClosedSet && time.Now().Before(until); {
		g.mu.Lock()
		set, changed := g.sets[id], g.changed
		g.mu.Unlock()
		if set != nil {
			return set, nil
		}
		select {
		case <-changed:
		case <-time.After(time.Until(until)):
		}
	}
	return nil, fmt.Errorf("the agent has not sent the rules of set %x", uint64(id))
}
