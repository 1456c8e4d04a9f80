package underlay

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/wait"
	"causeway/tunnel/internal/conntrack"
	"causeway/tunnel/internal/rtnl"
)

const (
	// sampleInterval is half of the time for which conntrack keeps a closed TCP connection.
	sampleInterval = time.Minute
	// samplePause is the least ratio of the pause after a sample to its duration. It limits
	// the cost of a large table to 0.5% of a CPU.
	samplePause = 200
	// routeRemoval is ample time for the reconcilers to remove a former peer's routes.
	routeRemoval = 2 * time.Second
	// reachedLifetime is long enough for a weekly job, even if reachedPrecision is lost.
	reachedLifetime = 9 * 24 * time.Hour
	// reachedPrecision is how old a remembered time may get, so that steady traffic causes few saves.
	reachedPrecision = 24 * time.Hour
	// maxReached bounds the memory to about 1 MiB.
	maxReached = 1 << 14
	// reachedPerCIDR limits a result. One address suffices to rule out a peer's CIDR.
	reachedPerCIDR = 16
)

// ReachedConfig configures a [Reached].
type ReachedConfig struct {
	// Sockets adds the host's TCP sockets, for a host that may have run without conntrack.
	Sockets bool
	// Untracked, if not nil, visits the ends of the connections that bypass conntrack.
	Untracked func(visit func(netip.Addr)) error
	// Remember selects the addresses that are worth remembering after their connections.
	Remember func(netip.Addr) bool
	// Save, if not nil, gets the remembered addresses when they change, with the time of their
	// last use. Saved is what the previous agent has saved.
	Save  func(map[netip.Addr]time.Time)
	Saved map[netip.Addr]time.Time
	Log   *slog.Logger
}

// Reached remembers the addresses outside the mesh that the node or its pods have exchanged
// traffic with. Nothing else shows a network behind the default route. Its methods are
// safe for concurrent use, and act on the network namespace of the calling thread.
type Reached struct {
	ReachedConfig
	// left signals that leaving has grown.
	left chan struct{}

	mu   sync.Mutex
	seen map[netip.Addr]time.Time
	// mesh has the clusters' CIDRs, and leaving the former ones whose routes may remain.
	mesh, leaving []netip.Prefix
	// shared has all CIDRs in which pods have been among other machines, and ever all that
	// the mesh has had. Conntrack entries and sockets outlast them.
	shared, ever map[netip.Prefix]bool
}

// NewReached returns a Reached that has seen only what is saved.
func NewReached(cfg ReachedConfig) *Reached {
	r := &Reached{
		ReachedConfig: cfg, left: make(chan struct{}, 1),
		seen: map[netip.Addr]time.Time{}, shared: map[netip.Prefix]bool{}, ever: map[netip.Prefix]bool{},
	}
	maps.Copy(r.seen, cfg.Saved)
	r.Saved = nil

	r.remember(nil, time.Now())
	return r
}

// SetMesh names the CIDRs that are no evidence: the clusters', and those in which pods are
// among other machines.
func (r *Reached) SetMesh(mesh, shared []netip.Prefix) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := newPrefixSet(slices.Values(mesh))
	for _, p := range r.mesh {
		if !now.prefixes[p] {
			r.leaving = append(r.leaving, p)
			wait.Notify(r.left)
		}
	}
	r.mesh = mesh

	for _, p := range shared {
		r.shared[p] = true
	}
	for _, p := range slices.Concat(mesh, shared) {
		r.ever[p] = true
	}
}

// Run samples the connections until ctx is done.
func (r *Reached) Run(ctx context.Context) {
	defer r.forgetLeaving()

	due := time.After(sampleInterval)
	var routesGone <-chan time.Time
	for {
		select {
		case <-due:
			start := time.Now()
			r.sample(start)
			due = time.After(max(sampleInterval, samplePause*time.Since(start)))
		case <-r.left:
			routesGone = time.After(routeRemoval)
		case <-routesGone:
			r.forgetLeaving()
		case <-ctx.Done():
			return
		}
	}
}

// forgetLeaving deletes the conntrack entries of former peers, which look like a server's.
func (r *Reached) forgetLeaving() {
	r.mu.Lock()
	count := len(r.leaving)
	gone := slices.DeleteFunc(slices.Clone(r.leaving), func(p netip.Prefix) bool {
		return slices.ContainsFunc(r.mesh, p.Overlaps)
	})
	r.mu.Unlock()

	if err := ForgetConnections(gone); err != nil {
		r.Log.Debug("failed to delete the connections to a former peer", "error", err)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.leaving = r.leaving[count:]
}

func (r *Reached) sample(now time.Time) {
	changed := r.remember(r.current(r.Remember), now)
	if !changed || r.Save == nil {
		return
	}

	r.mu.Lock()
	seen := maps.Clone(r.seen)
	r.mu.Unlock()
	r.Save(seen)
}

// remember adds the addresses that are in use, and forgets those that have long been unused.
func (r *Reached) remember(current map[netip.Addr]bool, now time.Time) (changed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := len(r.seen)
	maps.DeleteFunc(r.seen, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) > reachedLifetime })
	changed = len(r.seen) < before

	for a := range current {
		at, known := r.seen[a]
		if (known && now.Sub(at) > reachedPrecision) || (!known && len(r.seen) < maxReached) {
			r.seen[a] = now
			changed = true
		}
	}
	return changed
}

// Within returns a few of the current and remembered addresses in each of the CIDRs.
func (r *Reached) Within(cidrs []netip.Prefix) (found []netip.Addr) {
	wanted := newPrefixSet(slices.Values(cidrs))
	all := r.current(wanted.contains)

	r.mu.Lock()
	for a := range r.seen {
		if wanted.contains(a) {
			all[a] = true
		}
	}
	r.mu.Unlock()

	counts := make([]int, len(cidrs))
	for _, a := range slices.SortedFunc(maps.Keys(all), netip.Addr.Compare) {
		i := slices.IndexFunc(cidrs, func(p netip.Prefix) bool { return p.Contains(a) })
		counts[i]++
		if counts[i] <= reachedPerCIDR {
			found = append(found, a)
		}
	}
	return found
}

// current returns the selected ends of the connections that have had a reply. Clients
// count too, because a peer's CIDR would capture the replies to them.
func (r *Reached) current(selects func(netip.Addr) bool) map[netip.Addr]bool {
	r.mu.Lock()
	mesh := newPrefixSet(slices.Values(slices.Concat(r.mesh, r.leaving, slices.Collect(maps.Keys(r.shared)))))
	ever := newPrefixSet(maps.Keys(r.ever))
	r.mu.Unlock()

	found := map[netip.Addr]bool{}
	add := func(a netip.Addr, except prefixSet) {
		if len(found) < maxReached && a.IsGlobalUnicast() && selects(a) && !except.contains(a) {
			found[a] = true
		}
	}

	err := conntrack.Walk(func(e conntrack.Entry) bool {
		if !e.Replied() {
			return false
		}
		add(e.Source, mesh)
		if e.Responder == e.To.Address.Addr() {
			add(e.Responder, mesh)
		} else {
			// kube-proxy may have masqueraded a connection to a former peer's pod, whose entry is kept.
			add(e.Responder, ever)
		}
		return false
	})
	if r.Sockets {
		err = errors.Join(err, socketPeers(func(a netip.Addr) { add(a, ever) }))
	}
	if r.Untracked != nil {
		err = errors.Join(err, r.Untracked(func(a netip.Addr) { add(a, ever) }))
	}
	if err != nil {
		r.Log.Debug("failed to list the node's connections", "error", err)
	}
	return found
}

// socketPeers visits the remote IPs of the TCP sockets that are or were established.
func socketPeers(visit func(netip.Addr)) error {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := rtnl.Dump(func() ([]*netlink.Socket, error) { return netlink.SocketDiagTCP(family) })
		if err != nil {
			return err
		}
		for _, s := range sockets {
			if a, ok := netip.AddrFromSlice(s.ID.Destination); ok && s.State != netlink.TCP_SYN_SENT {
				visit(a.Unmap())
			}
		}
	}
	return nil
}

// ForgetConnections deletes the conntrack entries from and to the CIDRs. It keeps the
// masqueraded ones, which did not take the tunnel and could not be tracked again.
func ForgetConnections(cidrs []netip.Prefix) error {
	if len(cidrs) == 0 {
		return nil
	}
	gone := newPrefixSet(slices.Values(cidrs))
	return conntrack.Walk(func(e conntrack.Entry) bool {
		return gone.contains(e.Source) || (gone.contains(e.Responder) && !e.Masqueraded())
	})
}

// prefixSet finds an address with one lookup per prefix length, however large the mesh is.
type prefixSet struct {
	prefixes map[netip.Prefix]bool
	lengths  []int
}

func newPrefixSet(all iter.Seq[netip.Prefix]) prefixSet {
	s := prefixSet{prefixes: map[netip.Prefix]bool{}}
	for p := range all {
		s.prefixes[p.Masked()] = true
		if p.IsValid() && !slices.Contains(s.lengths, p.Bits()) {
			s.lengths = append(s.lengths, p.Bits())
		}
	}
	return s
}

func (s prefixSet) contains(a netip.Addr) bool {
	return a.IsValid() && slices.ContainsFunc(s.lengths, func(bits int) bool {
		p, err := a.Prefix(bits)
		return err == nil && s.prefixes[p]
	})
}
