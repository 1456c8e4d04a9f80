// Package gate evaluates network policy in the proxy: for backends, HTTP requests,
// SNI and DNS queries. It holds the rule sets that the agent sends, and reads a
// pod's set and a peer's identity from the BPF maps, so that it agrees with the
// datapath. The gateway proxy gets all of that from the agent instead. The package
// forwards no traffic.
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
	Detour(from netip.AddrPort, at netip.Addr, protocol policy.Protocol) (policy.Flow, error)
	Standing(*policy.Flow) (policy.Standing, error)
	Admit(pod, address netip.Addr, peers []policy.ID, ttl time.Duration) error
	Deny(policy.Flow, policy.Denial) error
}

// answerCache is a Kernel that keeps DNS answers for rules that are added later.
type answerCache interface {
	RecordAnswer(pod netip.Addr, name string, addresses []netip.Addr, ttl time.Duration) error
}

// setReader is a Kernel that can read a pod's sets without evaluating a peer.
type setReader interface {
	SetsOf(pod netip.Addr) (policy.Standing, error)
}

// Gate holds a proxy's policy state. It is safe for concurrent use.
type Gate struct {
	open func(dir string) (Kernel, error)
	log  *slog.Logger
	// inUse is set if any pod on the node has a policy. Incrementing epoch
	// invalidates the cached verdicts.
	inUse atomic.Bool
	epoch atomic.Uint64
	// generation is the kernel's, as last read.
	generation atomic.Uint64
	shared     sharedVerdicts

	mu      sync.Mutex
	dir     string
	kernel  Kernel
	sets    map[policy.ID]*policy.Set
	stale   map[policy.ID]*policy.Set // not resent since the last Reset
	changed chan struct{}
}

// New returns a gate that opens the BPF maps on first use.
func New(open func(dir string) (Kernel, error), log *slog.Logger) *Gate {
	return &Gate{
		open: open, log: log, sets: map[policy.ID]*policy.Set{}, changed: make(chan struct{}),
	}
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
			maps.DeleteFunc(g.sets, func(id policy.ID, _ *policy.Set) bool {
				return g.stale[id] != nil
			})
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
func (g *Gate) Tick() { g.epoch.Add(1) }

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

// setWait limits the wait for a set, which the kernel may have before the proxy
// does.
const setWait = 2 * time.Second

// noRules is the set of a pod without policies.
var noRules = &policy.Set{}

func (g *Gate) set(id policy.ID) (*policy.Set, error) {
	if id == policy.NoSet {
		return noRules, nil
	}

	for until := time.Now().Add(setWait); id != policy.ClosedSet && time.Now().Before(until); {
		g.mu.Lock()
		set := g.sets[id]
		changed := g.changed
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
