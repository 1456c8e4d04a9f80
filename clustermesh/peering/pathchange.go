package peering

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/identity"
)

// The state and rules of a path change, without I/O. setpath.go has the initiator's
// part, setpathserver.go the responder's, and setpathsettle.go the recovery. See
// docs/develop/walks/path.md.

// PathChange is an unfinished change of a peer's path. Until it is committed, the
// record's own fields keep the old path. Each agent therefore returns to that path
// by its own clock, and needs neither etcd nor the process that began the change.
type PathChange struct {
	// ID is the same in both clusters.
	ID string `json:"id"`
	// Initiator is true in the cluster that began the change.
	Initiator bool      `json:"initiator,omitempty"`
	Phase     PathPhase `json:"phase"`
	// Expires ends a trial, and lets any process settle the change.
	Expires time.Time `json:"expires"`
	// Other is the new path until the change is committed, and then the old one.
	Other Route `json:"other"`
}

// PathPhase is the progress of a [PathChange].
type PathPhase string

// The phases, in order. Only the responder has PhaseChecked and PhaseVerified, which
// record that its own checks have passed.
const (
	PhasePrepared  PathPhase = "prepared" // transit links open, but traffic stays
	PhaseChecked   PathPhase = "checked"
	PhaseTrial     PathPhase = "trial" // traffic takes the new path until Expires
	PhaseVerified  PathPhase = "verified"
	PhaseCommitted PathPhase = "committed"
)

// Route holds the fields of a [Peer] that depend on its path.
type Route struct {
	Path           identity.Path `json:"path,omitempty"`
	StoreEndpoints []string      `json:"storeEndpoints"`
	Endpoints      []string      `json:"endpoints"`
	StoreNames     []string      `json:"storeNames,omitempty"`
	Transit        *Transit      `json:"transit,omitempty"`
}

// Preparing reports whether traffic has not been moved yet.
func (c *PathChange) Preparing() bool { return c.Phase == PhasePrepared || c.Phase == PhaseChecked }

// Expired reports whether c is a change whose time is up. c may be nil.
func (c *PathChange) Expired(now time.Time) bool { return c != nil && !now.Before(c.Expires) }

func (p *Peer) route() Route {
	return Route{p.Path, p.StoreEndpoints, p.Endpoints, p.StoreNames, p.Transit}
}

// setRoute points the record at a route.
func (p *Peer) setRoute(r Route) {
	p.Path = r.Path
	p.Transit = r.Transit
	p.StoreEndpoints = r.StoreEndpoints
	p.Endpoints = r.Endpoints
	p.StoreNames = r.StoreNames
}

func (p Peer) withRoute(r Route) Peer {
	p.setRoute(r)
	return p
}

// swapped returns the record on the other path of its change, in the given phase.
func (p Peer) swapped(phase PathPhase) Peer {
	change := *p.Change
	to := p.Change.Other
	if p.Transit != nil && to.Transit != nil {
		// Only the transport differs. Keys and addresses may have changed meanwhile.
		link := *p.Transit
		link.Transport = to.Transit.Transport
		to = p.route()
		to.Transit = &link
	}
	change.Phase, change.Other = phase, p.route()
	p.Change = &change
	return p.withRoute(to)
}

// Target returns the record as it would be with its change committed.
func (p Peer) Target() Peer {
	if p.Change == nil || p.Change.Phase == PhaseCommitted {
		return p
	}
	return p.swapped(PhaseCommitted)
}

// At returns the record that an agent applies at the given time. It must not be
// stored.
func (p Peer) At(now time.Time) Peer {
	if p.Change == nil || p.Change.Preparing() || p.Change.Expired(now) {
		return p
	}
	return p.Target()
}

// Link returns the settings of the transit links to the peer, or nil if it needs
// none. During a change the links of both paths are open, so that the new path is
// ready for traffic, and the clusters reach each other even if they disagree.
func (p *Peer) Link(now time.Time) *Transit {
	c := p.Change
	switch {
	case c == nil || c.Other.Transit == nil:
		return p.Transit
	case p.Transit == nil:
		return c.Other.Transit
	case c.Preparing() && !c.Expired(now):
		return &Transit{Addresses: p.Transit.Addresses, Keys: p.Transit.Keys}
	}
	return p.Transit
}

// withChange returns the record with a prepared change to a route. An existing transit
// link keeps its keys.
func (p Peer) withChange(change PathChange, target Route) Peer {
	if p.Transit != nil && target.Transit != nil {
		target.Transit.Keys = p.Transit.Keys
	}
	change.Phase, change.Other = PhasePrepared, target
	p.Change = &change
	return p
}

// advanced returns the record in a later phase before the commit.
func (p Peer) advanced(phase PathPhase, expires time.Time) Peer {
	change := *p.Change
	change.Phase, change.Expires = phase, expires.UTC()
	p.Change = &change
	return p
}

// finished returns the record without its change, on the new or the old path.
func (p Peer) finished(commit bool) Peer {
	if commit != (p.Change.Phase == PhaseCommitted) {
		p = p.swapped(p.Change.Phase)
	}
	p.Change = nil
	return p
}

// following is finished with the outcome of a peer that has ended on a path.
func (p Peer) following(theirs PathChoice) Peer {
	target := p.Target()
	return p.finished(target.Choice() == theirs)
}

func (p *Peer) changing(id string) bool { return p.Change != nil && p.Change.ID == id }

// maxChangeID is the length limit of [PathChange.ID].
const maxChangeID = 64

// checkChange validates a record's change.
func checkChange(p Peer) error {
	c := p.Change
	if c == nil {
		return nil
	}
	if !slices.Contains([]PathPhase{PhasePrepared, PhaseChecked, PhaseTrial, PhaseVerified, PhaseCommitted}, c.Phase) ||
		c.ID == "" || len(c.ID) > maxChangeID || p.State != Connected {
		return errors.New("change has an invalid phase or ID, or the peer is not connected")
	}
	o := c.Other
	err := errors.Join(checkStoreEndpoints(o.StoreEndpoints), checkEndpoints(o.Endpoints), checkPath(p.withRoute(o)))
	if err != nil {
		return fmt.Errorf("change: %w", err)
	}
	return nil
}

// changeObstacles returns why two clusters cannot move from one path to another. Both
// clusters check it.
func changeObstacles(own, peer side, from, to PathChoice) []string {
	if err := checkVersion(peer.info); err != nil {
		return []string{err.Error()}
	}
	if from.path() == to.path() {
		return nil
	}
	if obstacle := cmp.Or(hubInUse(own, peer.info.Name), pathObstacle(own, peer, to)); obstacle != "" {
		return []string{obstacle}
	}
	if to.path().Indirect() {
		return nil
	}
	all := nodeConflicts(own, peer)
	if !own.info.EncryptionMode().Covers(false) && !peer.info.EncryptionMode().Covers(false) {
		all = append(all, fmt.Sprintf("traffic that is encrypted now would be plaintext on the direct path: "+
			"first set encryption.mode to inter-cluster or all in %s or %s", own.info.Name, peer.info.Name))
	}
	return all
}

// movesNodes reports whether each cluster knows the other's nodes by different
// addresses after a change: by stand-ins instead of node IPs, or the reverse. Clusters
// that alias all addresses use the same ones on every path.
func movesNodes(own, peer identity.ClusterInfo, from, to PathChoice) bool {
	return from.path().Indirect() != to.path().Indirect() && !own.AliasesAll(peer)
}

// nodesMove explains movesNodes.
const nodesMove = "the clusters know each other's nodes by node IP on the direct path and by stand-in on the " +
	"others, so open connections between a node's own address and the other cluster's pods end"

// Time limits of a change.
const (
	// prepareTimeout covers the start of the transit processes and the checks of
	// the new path's control plane. prepareLease adds time to begin the trial.
	prepareTimeout = 45 * time.Second
	prepareLease   = time.Minute
	// maxChangeRTT bounds the RTT that a peer may claim.
	maxChangeRTT = 2 * time.Second
)

// trialTimeout limits the checks with traffic on the new path. If that path is broken,
// traffic stalls for this long, so it is below lb.DefaultDeadTimeout.
func trialTimeout(rtt time.Duration) time.Duration {
	return 6*time.Second + 6*min(max(rtt, 0), maxChangeRTT)
}

// trialLease is when agents end a trial themselves. It leaves time for the commit.
func trialLease(rtt time.Duration) time.Duration {
	return trialTimeout(rtt) + 2*time.Second + min(max(rtt, 0), maxChangeRTT)
}
