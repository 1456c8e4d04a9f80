package pods

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
)

// reuseDelay is how long a chained cluster's other nodes may still take an IP for its former pod's
// without asking this one; see datapath/bpf/lib/backend_confirmation.h. It covers the time that a
// node needs to notice that it is cut off.
const reuseDelay = 3 * time.Second

// coolingIPs holds the IPs that were freed within reuseDelay. The primary plugin may give them out
// again at once. It is not safe for concurrent use.
type coolingIPs map[netip.Addr]formerOwner

type formerOwner struct {
	identity identity.Number
	until    time.Time
}

func (c coolingIPs) add(ep identity.Endpoint, now time.Time) {
	maps.DeleteFunc(c, func(_ netip.Addr, former formerOwner) bool { return !former.until.After(now) })

	for _, a := range ep.Addresses() {
		// A pod that has ended during its own wait has never run.
		if _, cooling := c[a]; !cooling {
			c[a] = formerOwner{ep.Identity, now.Add(reuseDelay)}
		}
	}
}

// delay returns how long a new pod must wait, so that it gets no other workload's requests.
func (c coolingIPs) delay(ep identity.Endpoint, now time.Time) (longest time.Duration) {
	for _, a := range ep.Addresses() {
		former, cooling := c[a]
		if !cooling {
			continue
		}

		if former.identity == ep.Identity {
			delete(c, a) // The delay starts anew when this pod ends.
			continue
		}
		longest = max(longest, former.until.Sub(now))
	}
	return longest
}

// snapshotInterval is shorter than any backend's life.
const snapshotInterval = 500 * time.Millisecond

// mayGetOthersIPs reports whether the primary plugin can give this node's pods an IP that another
// node has just freed.
func (r *registry) mayGetOthersIPs() bool {
	return r.cfg.Node.Chained && r.cfg.Node.Numbered() && !r.cfg.OutsideChain
}

// keepSnapshots keeps the tables of the last reuseDelay, until ctx is done.
func (r *registry) keepSnapshots(ctx context.Context) error {
	for {
		r.takeSnapshot()
		if wait.SleepErr(ctx, snapshotInterval) != nil {
			return nil
		}
	}
}

func (r *registry) takeSnapshot() {
	r.mu.Lock()
	defer r.mu.Unlock()

	copy(r.snapshots[1:], r.snapshots[:])
	r.snapshots[0] = r.cfg.Tables.DB.ReadTxn()
}

// wasAnotherNodes reports whether another workload may have had one of a pod's IPs on another node
// within reuseDelay. It is called with mu held.
func (r *registry) wasAnotherNodes(ep identity.Endpoint) bool {
	if !r.mayGetOthersIPs() {
		return false
	}
	if r.cfg.Away != nil && r.cfg.Away() {
		return true
	}

	isOthers := func(claim identity.Address) bool {
		return claim.Node != r.cfg.Node.Name && claim.Identity != ep.Identity
	}
	for _, read := range r.snapshots {
		for _, a := range ep.Addresses() {
			if read != nil && slices.ContainsFunc(r.cfg.Tables.ClaimsTo(read, r.cfg.Node.Cluster, a), isOthers) {
				return true
			}
		}
	}
	return false
}

// waitCooled returns once no other node takes a new pod's IPs for another workload's.
func (r *registry) waitCooled(ctx context.Context, ep identity.Endpoint) error {
	if ep.Found() {
		return nil // It is running already.
	}

	r.mu.Lock()
	delay := r.cooling.delay(ep, time.Now())
	if r.wasAnotherNodes(ep) {
		delay = reuseDelay
	}
	r.mu.Unlock()

	if delay <= 0 {
		return nil
	}
	return wait.SleepErr(ctx, delay)
}
