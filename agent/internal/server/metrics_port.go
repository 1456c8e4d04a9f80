package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"syscall"
	"time"

	"causeway/internal/problem"
)

// metricsTimeout limits reading a scrape request and writing its response.
const metricsTimeout = 10 * time.Second

// portRetryInterval is the retry interval for a port that is in use.
const portRetryInterval = 5 * time.Second

// MetricsPort is the Prometheus metrics listener. A port conflict is not fatal,
// because on Kubernetes all nodes use the same port and it is not checked on
// each one.
type MetricsPort struct {
	address  string
	listener net.Listener

	failure problem.Failure
}

// OpenMetrics opens the metrics port. An empty address disables it.
func OpenMetrics(address string) (*MetricsPort, error) {
	p := &MetricsPort{address: address}
	if address == "" {
		return p, nil
	}
	if err := p.open(); err != nil && !errors.Is(err, syscall.EADDRINUSE) {
		return nil, err
	}
	return p, nil
}

func (p *MetricsPort) open() (err error) {
	if p.listener, err = net.Listen("tcp", p.address); err != nil {
		err = fmt.Errorf("metrics.listen: %w: choose another port, or stop the process that uses it", err)
	}
	p.failure.Set(err)
	return err
}

// Problems explains why the metrics port is unavailable, if it is.
func (p *MetricsPort) Problems() problem.List {
	return p.failure.Report(func(err error) problem.Problem {
		return problem.New(problem.Listen, "%v", err).About(problem.Object, "metrics.listen")
	})
}

// Close closes a port that is not being served.
func (p *MetricsPort) Close() {
	if p.listener != nil {
		_ = p.listener.Close()
	}
}

// ServeMetrics serves metrics on p until ctx is done, but not to the clients that isPeers reports.
func (s *Server) ServeMetrics(ctx context.Context, p *MetricsPort, isPeers func(netip.Addr) bool) error {
	handler := metricsHandler(s.snapshot, s.Sections.Metrics()...)
	return p.serve(ctx, rejecting(isPeers, handler), portRetryInterval)
}

func rejecting(isPeers func(netip.Addr) bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, _ := netip.ParseAddrPort(r.RemoteAddr) // The listener is TCP.
		if isPeers(client.Addr().Unmap()) {
			http.Error(w, "this address belongs to another cluster: scrape from the node's own cluster", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func (p *MetricsPort) serve(ctx context.Context, handler http.Handler, retry time.Duration) error {
	for p.address != "" && p.listener == nil {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(retry):
			_ = p.open() // Problems reports the error
		}
	}
	if p.listener == nil {
		return nil
	}
	return serveMetrics(ctx, p.listener, handler)
}

func serveMetrics(ctx context.Context, l net.Listener, handler http.Handler) error {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", handler)
	srv := &http.Server{
		Handler: mux, ReadHeaderTimeout: metricsTimeout, ReadTimeout: metricsTimeout, WriteTimeout: metricsTimeout,
		IdleTimeout: time.Minute,
	}
	stop := context.AfterFunc(ctx, func() { _ = srv.Close() })
	defer stop()
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serving metrics: %w", err)
	}
	return nil
}
