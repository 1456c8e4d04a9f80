// Package ui serves a read-only web UI for a mesh. It is a client of the agents'
// API.
//
// Pages are rendered on the server. A small script requests the current page
// again at an interval and patches the regions that have changed. Requests to
// agents are made on demand and shared by all tabs, so an idle UI costs nothing.
//
// [Serve] is for one user on their own machine. [ServeShared] is for several, who
// each see some namespaces.
package ui

import (
	"context"
	"embed"
	"errors"
	"net"
	"net/http"
	"slices"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
)

// Agent is an agent that the UI can query.
type Agent struct {
	// Name identifies the agent in messages.
	Name string
	// Flags select the agent in the commands that the UI suggests.
	Flags []string
	API   *api.Client
	Flows flow.Observer
}

// Source lists agents of one cluster. The UI uses the first, and another while
// that does not respond.
type Source []Agent

//go:embed static templates
var files embed.FS

// Serve serves the UI until ctx ends. The listener should come from [Listen].
// Each source adds what only its cluster knows: its links to the other clusters,
// its policies, and flows that do not involve the other sources.
func Serve(ctx context.Context, listener net.Listener, sources ...Source) error {
	s, err := newServer(sources)
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	defer s.close()
	return serveHTTP(ctx, listener, newPageServer(guard(s.handler())))
}

func newPageServer(handler http.Handler) *http.Server {
	return &http.Server{
		Handler: handler, MaxHeaderBytes: 64 << 10, // SSO proxies pass on large cookies.
		ReadTimeout: 10 * time.Second, WriteTimeout: 20 * time.Second, IdleTimeout: time.Minute,
	}
}

func serveHTTP(ctx context.Context, listener net.Listener, server *http.Server) error {
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

type server struct {
	sources []*source
	pages   templates
	// The caches are separate so that slow flow queries cannot crowd out status.
	status, details, flows *cache
}

func newServer(sources []Source) (*server, error) {
	if len(sources) == 0 {
		return nil, errors.New("the UI needs an agent to query")
	}
	if slices.ContainsFunc(sources, func(agents Source) bool { return len(agents) == 0 }) {
		return nil, errors.New("a source of the UI has no agent")
	}
	pages, err := parseTemplates("")
	if err != nil {
		return nil, err
	}
	return serverOf(sources, pages), nil
}

func serverOf(sources []Source, pages templates) *server {
	n := len(sources)
	s := &server{pages: pages, status: newCache(2*n, 2*n), details: newCache(32*n, 8*n), flows: newCache(32, 8)}
	for _, agents := range sources {
		s.sources = append(s.sources, &source{agents: agents})
	}
	return s
}

func (s *server) close() {
	s.status.close()
	s.details.close()
	s.flows.close()
}

func (s *server) handler() http.Handler {
	mux := http.NewServeMux()
	for pattern, build := range map[string]func(*request) (*page, error){
		"/{$}":      s.overviewPage,
		"/map":      s.mapPage,
		"/flows":    s.flowsPage,
		"/services": s.servicesPage,
		"/service":  s.servicePage,
		"/gateways": s.gatewaysPage,
		"/policies": s.policiesPage,
		"/policy":   s.policyPage,
		"/denial":   s.denialPage,
		"/":         func(*request) (*page, error) { return nil, errNoPage },
	} {
		mux.Handle(pattern, s.serve(build))
	}
	mux.HandleFunc("/static/{file}", func(w http.ResponseWriter, r *http.Request) {
		serveStatic(w, r, r.PathValue("file"))
	})
	return mux
}
