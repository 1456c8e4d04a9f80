package server

import (
	"net/http"

	"causeway/clustermesh/ca/caholder"
	"causeway/observe/api"
)

// handlePeering registers the peering routes of the local API.
func (s *Server) handlePeering(mux *http.ServeMux) {
	list(mux, api.PathPeers, func() ([]api.Peer, []<-chan struct{}, error) { return s.peers(), nil, nil })
	list(mux, api.PathCerts, func() ([]api.Cert, []<-chan struct{}, error) { return s.Certs.List(), nil, nil })
	mux.HandleFunc("POST "+api.PathCerts, s.rotateCerts)
	caholder.Routes{Peering: s.Peering, Store: s.Store, Now: s.Now, Elsewhere: s.CAHolder, Problems: func() []string {
		_, problems := s.Channels.Own().State(s.Refusals, s.started)
		return problems.Messages()
	}, SetPath: s.SetPath, SetRelay: s.SetRelay, EditScope: s.EditScope, Access: s.Access}.Handle(mux)
	if s.PeerVisible != nil {
		mux.HandleFunc("GET "+api.PathPeers+"/{name}"+api.PathPeerVisible, s.peerVisible)
	}
	mux.HandleFunc("POST "+api.PathTroubleshoot, s.troubleshoot)
	mux.HandleFunc("GET "+api.PathBundle, s.bundle)
}

func (s *Server) peerVisible(w http.ResponseWriter, r *http.Request) {
	visible, err := s.PeerVisible(r.Context(), r.PathValue("name"))
	api.Answer(w, visible, err)
}

func (s *Server) rotateCerts(w http.ResponseWriter, r *http.Request) {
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
