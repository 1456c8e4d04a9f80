package peerapi

import (
	"cmp"
	"fmt"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

// transit returns nil if the node does not use transit.
func (s *API) transit() *transit.Status {
	if status := s.Transit(); status.Running || status.Error != "" {
		return &status
	}
	return nil
}

// withTransit adds the state of their links to the transit peers.
func withTransit(peers []api.Peer, status *transit.Status) []api.Peer {
	for i := range peers {
		p := &peers[i]
		if p.Path != identity.PathTransit || p.State == string(records.Left) {
			continue
		}
		p.Transit = new(cmp.Or(status, &transit.Status{}).Peer(p.Name))
		if p.Transit.Up || (p.State == api.PeerUnknown && p.Transit.Error == "") {
			continue
		}
		// Everything else that fails is a consequence.
		p.Why = []string{fmt.Sprintf("the transit link is down, so the state of its nodes is unknown: %s",
			cmp.Or(p.Transit.Error, "no link responds"))}
		if p.State == string(records.Connected) || p.State == api.PeerUnknown {
			p.State = api.PeerNotConnected
		}
	}
	return peers
}
