// Package server serves the agent's local API and metrics.
//
// It owns the agent's socket and reads the tables, kernel state and the status
// of other components. It must make changes only through those components.
package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// shutdownGrace is how long in-flight requests may take to finish when the
// agent stops.
const shutdownGrace = 3 * time.Second

// watchBatchInterval is the minimum interval between updates of a watched list.
const watchBatchInterval = 100 * time.Millisecond

// Server serves the local API. Anyone who can open the socket has full access,
// so the socket's mode is 0600.
type Server struct {
	Sources
	started time.Time
}

// New returns a Server whose uptime starts now.
func New(sources Sources) *Server { return &Server{Sources: sources, started: time.Now()} }

// Serve serves the API on listener until ctx is done.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	return serve(ctx, listener, newHandler(s))
}

func newHandler(s *Server) http.Handler {
	mux := http.NewServeMux()
	list(mux, api.PathStatus, s.status)
	list(mux, api.PathNodes, s.nodes)
	list(mux, api.PathEndpoints, s.endpoints)
	list(mux, api.PathIdentities, s.identities)
	list(mux, api.PathAddresses, s.addresses)
	list(mux, api.PathServices, s.services)
	mux.HandleFunc("GET "+api.PathServiceSummary, s.serviceSummary)
	if s.QueryHistory != nil {
		mux.HandleFunc("GET "+api.PathHistory, s.history)
	}
	list(mux, api.PathBPFLB, s.bpfLB)
	list(mux, api.PathBPFAddr, s.bpfAddresses)
	list(mux, api.PathBPFDrops, s.explainedDrops)
	list(mux, api.PathMembers, s.members)
	list(mux, api.PathEncryption, s.encryption)
	list(mux, api.PathFlows, s.flows)
	mux.HandleFunc("DELETE "+api.PathNodes+"/{name}", func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, struct{}{}, s.Forget(r.Context(), r.PathValue("name")))
	})
	mux.HandleFunc("POST "+api.PathRotate, s.rotate)
	mux.Handle("GET "+api.PathMetrics, metricsHandler(s.snapshot, s.ProxyMetrics, s.FlowMetrics))
	if s.Observer != nil {
		api.HandleObserver(mux, s.Observer)
	}
	s.handlePeering(mux)
	mux.HandleFunc(api.PathCredentials, s.rejectCredentials)
	mux.HandleFunc(api.PathCredentials+"/", s.rejectCredentials)
	mux.HandleFunc("POST "+api.PathDrain, s.drain(true))
	mux.HandleFunc("DELETE "+api.PathDrain, s.drain(false))
	mux.HandleFunc("POST "+api.PathKeyring, s.keyring)
	mux.HandleFunc("GET "+api.PathDNSDelegation, s.checkDelegation)
	mux.HandleFunc("POST "+api.PathServices, s.applyServices)
	mux.HandleFunc("DELETE "+api.PathServices+"/{namespace}/{name}", s.deleteService)
	mux.HandleFunc("POST "+api.PathServices+"/{namespace}/{name}/try", s.tryService)

	for _, register := range s.Routes {
		register(mux)
	}

	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, nil, api.Missing(
			"%s %s: not supported by this agent; check that the CLI and agent versions match", r.Method, r.URL.Path))
	})
	return mux
}

// listing returns the current state and channels that are closed when it may
// have changed. Without channels, the state is polled every second.
type listing[T any] func() (T, []<-chan struct{}, error)

// list serves a listing: once, or with ?watch=true again whenever it changes.
func list[T any](mux *http.ServeMux, path string, source listing[T]) {
	mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("watch") == "true" {
			stream(w, r, source)
			return
		}
		state, _, err := source()
		api.Answer(w, state, err)
	})
}

func stream[T any](w http.ResponseWriter, r *http.Request, source listing[T]) {
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	// A client that has stopped reading must not delay shutdown.
	defer context.AfterFunc(r.Context(), func() { _ = out.SetWriteDeadline(time.Now()) })()
	var last []byte
	for {
		state, changed, err := source()
		if err != nil {
			return
		}
		data, err := json.Marshal(state)
		if err != nil {
			return
		}
		if string(data) != string(last) {
			last = data
			if _, err := w.Write(append(data, '\n')); err != nil || out.Flush() != nil {
				return
			}
		}
		if !waitChange(r.Context(), changed) {
			return
		}
	}
}

// waitChange returns true when something may have changed, and false when ctx
// is done.
func waitChange(ctx context.Context, changed []<-chan struct{}) bool {
	longest := time.Second
	if len(changed) > 0 {
		longest = time.Minute
	}
	ctx, cancel := context.WithTimeoutCause(ctx, longest, errPollTimeout)
	defer cancel()
	set := statedb.NewWatchSet()
	set.Add(changed...)
	// Wait coalesces changes for watchBatchInterval, so that a burst is sent once.
	_, _ = set.Wait(ctx, watchBatchInterval)
	return ctx.Err() == nil || errors.Is(context.Cause(ctx), errPollTimeout)
}

var errPollTimeout = errors.New("time to look again")

func (s *Server) serviceSummary(w http.ResponseWriter, r *http.Request) {
	services, _, err := s.services()
	summary := overview.Summarize(services, r.URL.Query().Get("detail"))
	if summary.Detail != nil {
		s.namePods(summary.Detail)
	}
	api.Answer(w, summary, err)
}

func (s *Server) applyServices(w http.ResponseWriter, r *http.Request) {
	manifests, err := io.ReadAll(http.MaxBytesReader(w, r.Body, api.MaxBody))
	if err != nil {
		api.Answer(w, nil, api.Invalid("manifests: %w", err))
		return
	}
	results, err := s.Services.Apply(r.Context(), manifests)
	api.Answer(w, results, err)
}

func (s *Server) deleteService(w http.ResponseWriter, r *http.Request) {
	name := lb.Name{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}
	api.Answer(w, struct{}{}, s.Services.Delete(r.Context(), name))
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
