package records

import (
	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/internal/scope"
)

// Applied is what a node enforces for a peer.
type Applied struct {
	// Connection is empty if the node does not serve the peer.
	Connection string      `json:"connection,omitempty"`
	Scope      scope.Scope `json:"scope,omitzero"`
	Relay      *bool       `json:"relay,omitempty"`
	// Labels are the assigned ones.
	Labels clusterlabels.ClusterLabels `json:"labels,omitempty"`
	// Change is the ID of a [PathChange].
	Change string `json:"change,omitempty"`
	// RealIPs is nil until the node's tables have those of its record.
	RealIPs *identity.RealIPs `json:"realIPs,omitempty"`
	// Pending says what has not reached the kernel or the transit process yet.
	Pending string `json:"pending,omitempty"`
	// Dead lists the nodes of this cluster that gossip reports as dead.
	Dead []string `json:"dead,omitempty"`
}

// Applied returns what a node enforces once it has applied the record.
func (p *Peer) Applied() (a Applied) {
	if p.State == Left {
		return a
	}
	a = (Applied{Connection: p.Connection(), Scope: p.Scope, Relay: p.Relay, Labels: p.Labels})
	if p.Change != nil {
		a.Change = p.Change.ID
	}
	return a
}
