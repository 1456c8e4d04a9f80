// Package sections collects what each feature contributes to the agent's API: its routes,
// and its sections of the status, the metrics and the support bundle.
//
// Features add to a [Registry] and package server reads it, so neither imports the other.
package sections

import (
	"context"
	"net/http"
	"sync"

	dto "github.com/prometheus/client_model/go"

	"causeway/observe/api"
)

// A Registry holds the features' contributions. They are added while the agent starts, and
// used concurrently afterwards. The zero value is empty.
type Registry struct {
	routes   []func(*http.ServeMux)
	cluster  []func(*http.ServeMux)
	refresh  []func()
	status   []func(*api.Status)
	nodes    []func([]api.Node) <-chan struct{}
	readings []func(*Readings) error
	metrics  []func() []*dto.MetricFamily
	bundle   []func(context.Context, *Bundle)
}

// AddRoutes adds a feature's handlers. The server calls register once for each of its
// listeners. Remote readers and the UI reach a route only if their allow-lists name it.
func (r *Registry) AddRoutes(register func(*http.ServeMux)) { r.routes = append(r.routes, register) }

// AddRoute adds one handler, with a pattern of [http.ServeMux].
func (r *Registry) AddRoute(pattern string, handler http.HandlerFunc) {
	r.AddRoutes(func(mux *http.ServeMux) { mux.Handle(pattern, handler) })
}

// AddClusterRoutes adds the handlers that replace those of the same routes in a request
// with ?scope=cluster.
func (r *Registry) AddClusterRoutes(register func(*http.ServeMux)) {
	r.cluster = append(r.cluster, register)
}

// AddRefresh adds a function that asks another machine for a report that the status has. Few
// nodes call it for a cluster's status, so the status must ignore a report that has grown old.
func (r *Registry) AddRefresh(refresh func()) { r.refresh = append(r.refresh, refresh) }

// AddToStatus adds a function that sets a feature's own fields of a status. It must not
// read those of other features. The checks for problems run afterwards, and see them all.
func (r *Registry) AddToStatus(fill func(*api.Status)) { r.status = append(r.status, fill) }

// AddToNodes adds a function that sets a feature's fields in the list of nodes. It returns
// a channel that is closed when they change.
func (r *Registry) AddToNodes(fill func([]api.Node) <-chan struct{}) { r.nodes = append(r.nodes, fill) }

// AddReadings adds a function that sets a feature's readings. An error fails the scrape.
func (r *Registry) AddReadings(read func(*Readings) error) { r.readings = append(r.readings, read) }

// AddMetrics adds a source of finished metrics.
func (r *Registry) AddMetrics(gather func() []*dto.MetricFamily) {
	r.metrics = append(r.metrics, gather)
}

// AddToBundle adds a function that writes a feature's files of a support bundle.
func (r *Registry) AddToBundle(fill func(context.Context, *Bundle)) {
	r.bundle = append(r.bundle, fill)
}

// Handle registers all routes.
func (r *Registry) Handle(mux *http.ServeMux) {
	for _, register := range r.routes {
		register(mux)
	}
}

// HandleCluster registers the routes of AddClusterRoutes.
func (r *Registry) HandleCluster(mux *http.ServeMux) {
	for _, register := range r.cluster {
		register(mux)
	}
}

// Refresh calls the functions of AddRefresh, all at once.
func (r *Registry) Refresh() {
	var wg sync.WaitGroup
	for _, refresh := range r.refresh {
		wg.Go(refresh)
	}
	wg.Wait()
}

// FillStatus sets the fields of all features.
func (r *Registry) FillStatus(s *api.Status) {
	for _, fill := range r.status {
		fill(s)
	}
}

// FillNodes sets the fields of all features, and returns the channels of their changes.
func (r *Registry) FillNodes(nodes []api.Node) (changed []<-chan struct{}) {
	for _, fill := range r.nodes {
		changed = append(changed, fill(nodes))
	}
	return changed
}

// Read returns the readings of all features.
func (r *Registry) Read() (all Readings, err error) {
	for _, read := range r.readings {
		if err := read(&all); err != nil {
			return all, err
		}
	}
	return all, nil
}

// Metrics returns the sources of finished metrics.
func (r *Registry) Metrics() []func() []*dto.MetricFamily { return r.metrics }

// FillBundle writes the files of all features.
func (r *Registry) FillBundle(ctx context.Context, b *Bundle) {
	for _, fill := range r.bundle {
		fill(ctx, b)
	}
}
