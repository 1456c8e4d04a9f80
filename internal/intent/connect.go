package intent

import (
	"time"

	"causeway/internal/scope"
)

// Connection is what the record of a new connection decides.
type Connection struct {
	Link Link
	// Since is when the connection got its state.
	Since time.Time
	Scope scope.Scope
	// Asked has the directions of Scope that were chosen. If it is nil, those are the
	// limited ones.
	Asked *Directions
	Relay *bool
}

// Directions selects the directions of a scope.
type Directions struct {
	Export bool `json:"export,omitempty"`
	Import bool `json:"import,omitempty"`
}

// Connect makes c the latest connection. Limits that nobody asked to lift remain.
func (i *Intent) Connect(c Connection) {
	at := c.Since
	if c.Link.State != Active {
		at = time.Time{} // Its decisions are of unknown age.
	}
	i.Link.Set(i.Link.Value.Then(c.Link), at)

	asked := Limited(c.Scope)
	if c.Asked != nil {
		asked = *c.Asked
	}
	i.SetScope(c.Scope, asked, at)

	switch {
	case i.DeniesRelay():
	case c.Relay == nil:
		i.Relay.Amend(nil)
	default:
		i.Relay.Update(c.Relay, at)
	}
}

// Both selects both directions.
var Both = Directions{Export: true, Import: true}

// Limited selects the directions in which a scope excludes a namespace.
func Limited(s scope.Scope) Directions {
	return Directions{Export: !s.Export.All(), Import: !s.Import.All()}
}

// SetScope decides the given directions, also if their values stay the same: that
// overrides an older decision which only an unreachable node knows.
func (i *Intent) SetScope(to scope.Scope, which Directions, at time.Time) {
	if which.Export {
		i.Export.Set(to.Export, at)
	}
	if which.Import {
		i.Import.Set(to.Import, at)
	}
}
