package services

import (
	"github.com/cilium/statedb"

	"causeway/agent/internal/boundary"
	"causeway/internal/wait"
)

// Boundaries returns the selectors of causeway.io/only-clusters that are in use.
func (b *Deriver) Boundaries() *boundary.Memory { return &b.views.boundaries }

// ReleaseBoundaries stops applying those of the previous agent. It never blocks.
func (b *Deriver) ReleaseBoundaries() {
	b.views.boundaries.Release()
	b.RecheckBoundaries()
}

// RecheckBoundaries schedules re-evaluation of the services that have a boundary. It never blocks.
func (b *Deriver) RecheckBoundaries() { wait.Notify(b.recheckBounded) }

// markBounded marks the services that have a boundary as dirty.
func (b *Deriver) markBounded(statedb.ReadTxn) error {
	for _, name := range b.views.boundaries.Services() {
		b.dirty[name] = struct{}{}
	}
	return nil
}
