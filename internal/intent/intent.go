// Package intent models what a cluster's administrators have decided about a
// peer. It outlives the connection's record, and does no I/O.
//
// Copies are in etcd, on every node and in backups, and any of them may be stale.
// Each decision has its own version, so that copies can be merged in any order,
// and a command that changes one decision does not renew a stale copy of another.
package intent

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"causeway/internal/scope"
)

// Intent has the decisions about one peer.
type Intent struct {
	Peer   string                     `json:"peer"`
	Export Decision[scope.Namespaces] `json:"export,omitzero"`
	Import Decision[scope.Namespaces] `json:"import,omitzero"`
	// Relay is the consent to be the peer's hub. Nil leaves it to the configuration.
	Relay Decision[*bool] `json:"relay,omitzero"`
	Link  Decision[Link]  `json:"link,omitzero"`
	// Labels grant access, so they are never taken from a record.
	Labels Decision[Labels] `json:"labels,omitzero"`
}

// A Decision is a value with a version, which is 0 for the default.
type Decision[T any] struct {
	Value T `json:"value,omitzero"`
	// Version is the time of the decision in Unix microseconds, or more.
	Version int64 `json:"version"`
}

// minStep leaves room for amendments between two decisions, if a clock is behind.
const minStep = 1000

// Set records a decision that was made at the given time.
func (d *Decision[T]) Set(value T, at time.Time) {
	d.Value, d.Version = value, max(at.UnixMicro(), d.Version+minStep)
}

// Update is Set, unless the value is unchanged.
func (d *Decision[T]) Update(value T, at time.Time) {
	if !reflect.DeepEqual(d.Value, value) {
		d.Set(value, at)
	}
}

// Amend records a change that no administrator made. It never overrides a later
// decision that this copy has missed.
func (d *Decision[T]) Amend(value T) {
	if !reflect.DeepEqual(d.Value, value) {
		d.Value = value
		d.Version++
	}
}

func (d Decision[T]) merge(other Decision[T], stricter func(a, b T) T) Decision[T] {
	switch {
	case other.Version > d.Version:
		return other
	case other.Version == d.Version:
		d.Value = stricter(d.Value, other.Value)
	}
	return d
}

// State is the state of a [Link].
type State string

// The states, from the most access to the least.
const (
	Active       State = "active"
	Ended        State = "ended"        // by the peer, or by a failed connect
	Disconnected State = "disconnected" // by this cluster, which then rejects introductions
)

// Link identifies the latest connection with the peer.
type Link struct {
	State      State  `json:"state"`
	Connection string `json:"connection,omitempty"`
	// User is the peer's etcd user, which is replaced when it revokes a node.
	User       string `json:"user,omitempty"`
	Restricted bool   `json:"restricted,omitempty"`
	// Former lists the previous connections, oldest first.
	Former []string `json:"former,omitempty"`
}

const maxFormer = 16

// In returns l in another state.
func (l Link) In(state State) Link {
	l.State = state
	return l
}

// Then returns next as the successor of l.
func (l Link) Then(next Link) Link {
	next.Former = nil
	for _, c := range append(slices.Clip(l.Former), l.Connection) {
		if c != "" && c != next.Connection {
			next.Former = append(next.Former, c)
		}
	}
	next.Former = next.Former[max(0, len(next.Former)-maxFormer):]
	return next
}

// Knows reports whether a connection is the latest or a former one.
func (l Link) Knows(connection string) bool {
	return l.Connection == connection || slices.Contains(l.Former, connection)
}

// Rejects reports whether the connection of a user is known to have ended.
func (l Link) Rejects(user string) bool {
	if l.Connection == user || l.User == user {
		return l.State != Active
	}
	return slices.Contains(l.Former, user)
}

func stricterLink(a, b Link) Link {
	rank := func(l Link) int {
		r := 2 * slices.Index([]State{Active, Ended, Disconnected}, l.State)
		if l.Restricted {
			r++
		}
		return r
	}
	if cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.User, b.User), slices.Compare(a.Former, b.Former)) < 0 {
		return b
	}
	return a
}

// StricterRelay returns the consent that allows less.
func StricterRelay(a, b *bool) *bool {
	if (a != nil && !*a) || (b != nil && *b) {
		return a
	}
	return b
}

// Merge returns the newer of each decision, or the stricter at equal versions.
func (i Intent) Merge(other Intent) Intent {
	return Intent{
		Peer:   cmp.Or(i.Peer, other.Peer),
		Export: i.Export.merge(other.Export, scope.Namespaces.Intersect),
		Import: i.Import.merge(other.Import, scope.Namespaces.Intersect),
		Relay:  i.Relay.merge(other.Relay, StricterRelay),
		Link:   i.Link.merge(other.Link, stricterLink),
		Labels: i.Labels.merge(other.Labels, stricterLabels),
	}
}

// Covers reports whether other has nothing to add to i.
func (i Intent) Covers(other Intent) bool { return reflect.DeepEqual(i.Merge(other), i) }

// Scope returns the export and import decisions.
func (i Intent) Scope() scope.Scope {
	return scope.Scope{Export: i.Export.Value, Import: i.Import.Value}
}

// DeniesRelay reports whether this cluster has refused to be the peer's hub.
func (i Intent) DeniesRelay() bool { return i.Relay.Value != nil && !*i.Relay.Value }
