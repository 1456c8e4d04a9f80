// Package peerapi serves the peers in the agent's API: their states and transit links, the
// certificates for them, and the checks of "clustermesh troubleshoot". The commands that
// connect and disconnect clusters are in package caholder.
package peerapi

import (
	"context"
	"net/http"
	"time"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/sections"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

// API serves the peers as one node sees them.
type API struct {
	Tables   *table.Tables
	Self     identity.NodeName
	Channels *peers.Channels
	Peers    Peers
	Certs    Certs
	Transit  func() transit.Status
	// Unreachable returns the broken node pairs that this node knows of.
	Unreachable func() []api.Unreachable
	// StatesSeen returns when each peer's state was first reported.
	StatesSeen func([]api.Peer) []time.Time
	// Returned returns when a peer last came back, or the zero time.
	Returned func(peer string) time.Time
	Now      func() time.Time
}

// Peers reports on the connections to other clusters.
type Peers interface {
	Refresh()
	Known() []api.Peer
	Troubleshoot(ctx context.Context, c *peers.Channel, report func(peercheck.Check)) (verdict string)
}

// Certs manages the certificates that this node uses.
type Certs interface {
	List() []api.Cert
	Rotate(ctx context.Context, name string) error
}

// Register adds the routes, and the sections of the peers and the certificates.
func (s *API) Register(r *sections.Registry) {
	r.AddRoutes(func(mux *http.ServeMux) {
		sections.List(mux, api.PathPeers, s.peers)
		sections.List(mux, api.PathCerts, s.certs)
		mux.HandleFunc("POST "+api.PathCerts, s.rotateCerts)
		mux.HandleFunc("POST "+api.PathTroubleshoot, s.troubleshoot)
	})

	r.AddRefresh(s.Peers.Refresh)
	r.AddToStatus(func(status *api.Status) {
		status.Transit = s.transit()
		status.Peers = s.withStateAges(withTransit(s.Peers.Known(), status.Transit))
	})
	r.AddReadings(func(readings *sections.Readings) error {
		readings.Certs = s.Certs.List()
		return nil
	})
	r.AddToBundle(func(_ context.Context, b *sections.Bundle) {
		sections.AddList(b, "peers", s.peers)
		sections.AddList(b, "certs", s.certs)
	})
}

func (s *API) peers() ([]api.Peer, []<-chan struct{}, error) {
	s.Peers.Refresh()
	return s.withStateAges(withTransit(s.Peers.Known(), s.transit())), nil, nil
}

func (s *API) certs() ([]api.Cert, []<-chan struct{}, error) { return s.Certs.List(), nil, nil }

func (s *API) rotateCerts(w http.ResponseWriter, r *http.Request) {
	var req api.CertsRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	if err := s.Certs.Rotate(r.Context(), req.Name); err != nil {
		api.Answer(w, nil, err)
		return
	}
	api.Answer(w, s.Certs.List(), nil)
}
