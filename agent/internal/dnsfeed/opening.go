package dnsfeed

import "time"

// peersDelay lets the agent see the peers that were restored with the names.
const peersDelay = time.Second

// opening withholds the first names of an empty cluster until its peers are known. A
// rebuilt cluster would otherwise answer with itself, perhaps without a backend. Its server
// responds with SERVFAIL meanwhile, so resolvers ask another cluster's. That lasts 1 to
// 15 s.
type opening struct {
	open bool
	// namedAt is when the cluster was first seen to have a name.
	namedAt time.Time
}

// newOpening is open unless the cluster, or a server that has been fed, has no names.
func (f *Feed) newOpening() opening {
	f.mu.Lock()
	defer f.mu.Unlock()
	return opening{open: f.hasNamesLocked() && !f.status.Empty}
}

func (f *Feed) hasNamesLocked() bool {
	for _, r := range f.names {
		if r.Record != nil {
			return true
		}
	}
	return false
}

// tryOpen reports whether o has just opened.
func (f *Feed) tryOpen(o *opening, now time.Time) bool {
	if o.open {
		return false
	}
	known := f.cfg.PeersSynced()
	f.mu.Lock()
	defer f.mu.Unlock()
	if o.namedAt.IsZero() {
		if f.hasNamesLocked() {
			o.namedAt = now
		}
		return false
	}
	for _, p := range f.peers {
		known = known && p.reachable
	}
	waited := now.Sub(o.namedAt)
	o.open = (known && waited >= peersDelay) || waited >= fedTimeout
	return o.open
}
