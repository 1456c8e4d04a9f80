package serviceapi

import (
	"context"
	"net/http"

	"causeway/agent/internal/sections"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// RegisterCluster adds the routes that describe the Services for all nodes of the cluster.
func (s *API) RegisterCluster(r *sections.Registry, poll func(ctx context.Context, only string) (*overview.ClusterViews, error)) {
	list := func(r *http.Request) ([]api.Service, error) {
		views, err := poll(r.Context(), selectionOf(r))
		if err != nil {
			return nil, err
		}

		services, _, err := s.services(selectionOf(r))
		views.Apply(services)
		return services, err
	}

	r.AddClusterRoutes(func(mux *http.ServeMux) {
		sections.ListCluster(mux, api.PathServices, list)
		mux.HandleFunc("GET "+api.PathServiceSummary, func(w http.ResponseWriter, r *http.Request) {
			services, err := list(r)
			s.answerSummary(w, r, services, err)
		})
	})
}

// Views returns this node's part of those routes.
func (s *API) Views(only string) []api.ServiceView {
	// Views have no mismatches, for which every node would otherwise query the peers.
	quiet := *s
	quiet.Peers = func() []api.Peer { return nil }
	quiet.MistakeFinder = nil

	services, _, _ := quiet.services(only) // It only reads tables.
	return overview.ViewsOf(services)
}
