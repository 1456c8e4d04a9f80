// Package server serves the agent's local API and metrics.
//
// It owns the listeners and their allow-lists, lists the shared tables, and assembles the
// status, the metrics and the support bundle. Features add their routes and sections through
// package sections. The server itself changes nothing.
package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"causeway/agent/internal/problems"
	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// shutdownGrace is how long in-flight requests may take to finish when the
// agent stops.
const shutdownGrace = 3 * time.Second

// Config holds a Server's dependencies.
type Config struct {
	Node    identity.Node // the local node
	Version string        // of this binary
	Tables  *table.Tables
	// Problems adds the node's problems to a status, with the state that its checks examine.
	Problems *problems.Table
	// Sections must be complete before the server serves.
	Sections *sections.Registry
	// RecentLog returns the tail of the agent's log.
	RecentLog func() []byte
}

// Server serves the local API. Anyone who can open the socket has full access,
// so the socket's mode is 0600.
type Server struct {
	Config
	// started returns when the server began to serve, which ends the agent's startup.
	started func() time.Time
}

// New returns a Server.
func New(cfg Config) *Server { return &Server{Config: cfg, started: sync.OnceValue(time.Now)} }

// Serve serves the API on listener until ctx is done.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	s.started()
	return serve(ctx, listener, newHandler(s))
}

func newHandler(s *Server) http.Handler {
	mux := http.NewServeMux()
	sections.List(mux, api.PathStatus, s.status)
	sections.List(mux, api.PathNodes, s.nodes)
	sections.List(mux, api.PathEndpoints, s.endpoints)
	sections.List(mux, api.PathIdentities, s.identities)
	sections.List(mux, api.PathAddresses, s.addresses)
	mux.Handle("GET "+api.PathMetrics, metricsHandler(s.snapshot, s.Sections.Metrics()...))
	mux.HandleFunc("GET "+api.PathBundle, s.bundle)
	s.Sections.Handle(mux)

	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, nil, api.Missing(
			"%s %s: not supported by this agent; check that the CLI and agent versions match", r.Method, r.URL.Path))
	})

	cluster := http.NewServeMux()
	cluster.Handle("/", mux)
	s.Sections.HandleCluster(cluster)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("scope") == string(flow.Cluster) {
			cluster.ServeHTTP(w, r)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// serve serves on listener until ctx is done. It waits for in-flight requests,
// because their dependencies are closed after it returns.
func serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	var running sync.WaitGroup
	srv := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			running.Add(1)
			defer running.Done()
			api.SetVersion(w)
			handler.ServeHTTP(w, r)
		}),
		BaseContext: func(net.Listener) context.Context { return ctx }, ReadHeaderTimeout: 5 * time.Second,
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(listener) }()
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	// The requests' contexts are canceled with ctx. Connections that do not
	// finish in time are closed.
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownGrace)
	defer cancel()
	if err := srv.Shutdown(grace); err != nil {
		_ = srv.Close()
	}
	running.Wait()
	if err := <-served; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Listen opens the agent's socket, replacing a stale one. It fails if another
// agent is listening.
func Listen(socket string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(socket), 0o755); err != nil {
		return nil, err
	}
	if conn, err := net.DialTimeout("unix", socket, time.Second); err == nil {
		conn.Close()
		return nil, fmt.Errorf("%s: another agent is using this socket; stop it, or configure a different socket",
			socket)
	}
	if err := os.Remove(socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return nil, fmt.Errorf("local API: %w%s", err, pathLengthHint(socket))
	}
	if err := os.Chmod(socket, 0o600); err != nil {
		listener.Close()
		return nil, err
	}
	return listener, nil
}

func pathLengthHint(socket string) string {
	if len(socket) > 107 {
		return "; a Unix socket path is limited to 107 bytes, and this one has " +
			fmt.Sprint(len(strings.TrimSpace(socket)))
	}
	return ""
}
