package records

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/identity"
)

// The state and rules of a path change, without I/O. Package peering takes its steps. See
// docs/develop/peering.md#changing-a-path.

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

func (p *Peer) Route() Route {
	return Route{p.Path, p.StoreEndpoints, p.Endpoints, p.StoreNames, p.Transit}
}

// SetRoute points the record at a route.
func (p *Peer) SetRoute(r Route) {
	p.Path = r.Path
	p.Transit = r.Transit
	p.StoreEndpoints = r.StoreEndpoints
	p.Endpoints = r.Endpoints
	p.StoreNames = r.StoreNames
}

func (p Peer) WithRoute(r Route) Peer {
	p.SetRoute(r)
	return p
}

// Swapped returns the record on the other path of its change, in the given phase.
func (p Peer) Swapped(phase PathPhase) Peer {
	change := *p.Change
	to := p.Change.Other
	if p.Transit != nil && to.Transit != nil {
		// Only the transport differs. Keys and addresses may have changed meanwhile.
		link := *p.Transit
		link.Transport = to.Transit.Transport
		to = p.Route()
		to.Transit = &link
	}
	change.Phase, change.Other = phase, p.Route()
	p.Change = &change
	return p.WithRoute(to)
}

// Target returns the record as it would be with its change committed.
func (p Peer) Target() Peer {
	if p.Change == nil || p.Change.Phase == PhaseCommitted {
		return p
	}
	return p.Swapped(PhaseCommitted)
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

// WithChange returns the record with a prepared change to a route. An existing transit
// link keeps its keys.
func (p Peer) WithChange(change PathChange, target Route) Peer {
	if p.Transit != nil && target.Transit != nil {
		target.Transit.Keys = p.Transit.Keys
	}
	change.Phase = PhasePrepared
	change.Other = target
	p.Change = &change
	return p
}

// Advanced returns the record in a later phase before the commit.
func (p Peer) Advanced(phase PathPhase, expires time.Time) Peer {
	change := *p.Change
	change.Phase, change.Expires = phase, expires.UTC()
	p.Change = &change
	return p
}

// Finished returns the record without its change, on the new or the old path.
func (p Peer) Finished(commit bool) Peer {
	if commit != (p.Change.Phase == PhaseCommitted) {
		p = p.Swapped(p.Change.Phase)
	}
	p.Change = nil
	return p
}

// Following is finished with the outcome of a peer that has ended on a path.
func (p Peer) Following(theirs PathChoice) Peer {
	target := p.Target()
	return p.Finished(target.Choice() == theirs)
}

func (p *Peer) Changing(id string) bool { return p.Change != nil && p.Change.ID == id }

// MaxChangeID is the length limit of [PathChange.ID].
const MaxChangeID = 64

// checkChange validates a record's change.
func checkChange(p Peer) error {
	c := p.Change
	if c == nil {
		return nil
	}
	if !slices.Contains([]PathPhase{PhasePrepared, PhaseChecked, PhaseTrial, PhaseVerified, PhaseCommitted}, c.Phase) ||
		c.ID == "" || len(c.ID) > MaxChangeID || p.State != Connected {
		return errors.New("change has an invalid phase or ID, or the peer is not connected")
	}
	o := c.Other
	err := errors.Join(hostport.CheckStore(o.StoreEndpoints), hostport.CheckList(o.Endpoints), checkPath(p.WithRoute(o)))
	if err != nil {
		return fmt.Errorf("change: %w", err)
	}
	return nil
}
