// Package serviceapi serves the Services in the agent's API. It lists them with their
// backends, shares and mistakes, passes on declarations, and tries their backends.
package serviceapi

import (
	"context"
	"net/http"

	"github.com/cilium/statedb"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/yamlfile"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// API serves the Services of one node.
type API struct {
	Tables   *table.Tables
	Node     identity.Node
	Declarer Declarer
	L7       L7
	Paths    Paths
	Peers    func() []api.Peer
	// LacksMaglev returns api.Frontend.MaglevFull.
	LacksMaglev func(lb.PortKey) bool
	// Unexportable returns why other clusters cannot use a backend of a Service. It may be nil.
	Unexportable func(statedb.ReadTxn, lb.Name) error
	// MistakeFinder returns a function that checks a Service's annotations. It may be nil.
	MistakeFinder func(statedb.ReadTxn) func([]lb.Service) []lb.Mistake
	// ImportProblems returns those with the ID problem.Import. It is nil without Kubernetes.
	ImportProblems func() problem.List
}

// A Declarer stores the Services that users declare.
type Declarer interface {
	Change(ctx context.Context, manifests []byte, deleting, dryRun bool) ([]api.ServiceResult, error)
	Delete(ctx context.Context, name lb.Name) error
}

// L7 reports on L7 load balancing.
type L7 interface {
	// Shares reports how the pods' proxy, or the gateway's, divides requests.
	Shares(gateway bool) map[lb.PortKey]*api.Serving
}

// Paths examines the path to a backend's node.
type Paths interface {
	// ExplainTimeout returns the Code and Cause of an api.Try that got no response.
	ExplainTimeout(context.Context, identity.NodeName) (code, cause string)
	// MeasureMTU returns the MTU and PathMTU of an api.Try.
	MeasureMTU(context.Context, identity.NodeName) (mtu, path int)
}

// Register adds the routes, and the Services in a support bundle.
func (s *API) Register(r *sections.Registry) {
	r.AddRoutes(func(mux *http.ServeMux) {
		mux.HandleFunc("GET "+api.PathServices, func(w http.ResponseWriter, r *http.Request) {
			sections.Serve(w, r, s.listing(selectionOf(r)))
		})
		mux.HandleFunc("GET "+api.PathServiceSummary, s.serviceSummary)
		api.HandleChange(mux, "POST "+api.PathServices, s.changeServices)
		api.HandleChange(mux, "DELETE "+api.PathServices, s.changeServices)
		mux.HandleFunc("DELETE "+api.PathServices+"/{namespace}/{name}", s.deleteService)
		mux.HandleFunc("POST "+api.PathServices+"/{namespace}/{name}/try", s.tryService)
	})

	r.AddToBundle(func(_ context.Context, b *sections.Bundle) {
		targets := s.Tables.Targets.NumObjects(s.Tables.DB.ReadTxn())
		sections.AddList(b, "tables/services", sections.UpToLimit(targets, s.listing("")))
	})
}

func selectionOf(r *http.Request) string { return r.URL.Query().Get("name") }

func (s *API) listing(only string) sections.Listing[[]api.Service] {
	return func() ([]api.Service, []<-chan struct{}, error) { return s.services(only) }
}

func (s *API) serviceSummary(w http.ResponseWriter, r *http.Request) {
	services, _, err := s.services(selectionOf(r))
	s.answerSummary(w, r, services, err)
}

func (s *API) answerSummary(w http.ResponseWriter, r *http.Request, services []api.Service, err error) {
	summary := overview.Summarize(services, r.URL.Query().Get("detail"))
	if summary.Detail != nil {
		s.namePods(summary.Detail)
	}
	if r.URL.Query().Get("others") == "true" {
		summary.Others = overview.NotGlobal(services)
	}
	api.Answer(w, summary, err)
}

func (s *API) changeServices(w http.ResponseWriter, r *http.Request) {
	manifests, err := yamlfile.ReadAll(r.Body, "the input", api.MaxBody)
	if err != nil {
		api.Answer(w, nil, api.Invalid("%w", err))
		return
	}
	results, err := s.Declarer.Change(r.Context(), manifests, r.Method == http.MethodDelete, api.IsDryRun(r))
	api.Answer(w, results, err)
}

func (s *API) deleteService(w http.ResponseWriter, r *http.Request) {
	name := lb.Name{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}
	api.Answer(w, struct{}{}, s.Declarer.Delete(r.Context(), name))
}
