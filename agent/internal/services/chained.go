package services

import (
	"github.com/cilium/statedb"

	"causeway/identity"
)

// LeaveLocalL7 sets lb.ServiceView.LeaveLocalL7. Call it before Run.
func (b *Deriver) LeaveLocalL7() { b.views.leaveLocalL7 = true }

// ServePeerPorts sets lb.ServiceView.PeerPorts. Call it before Run.
func (b *Deriver) ServePeerPorts() { b.views.peerPorts = true }

// onNode notes a node that has changed.
func (b *Deriver) onNode(read statedb.ReadTxn, n identity.Node, gone bool) error {
	b.markServicesAt(read, n.Address)
	b.onLocality(read, n, gone)
	return nil
}
