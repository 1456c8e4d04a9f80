package hubble

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"time"

	observerpb "github.com/cilium/cilium/api/v1/observer"
	peerpb "github.com/cilium/cilium/api/v1/peer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"

	"causeway/internal/connlimit"
	"causeway/observe/flow"
)

// Limits of each listener.
const (
	maxStreams     = 16 // GetFlows calls
	maxConnections = 128
	maxCalls       = 32 // on one connection
	// maxRequest leaves room for the query's two views of each filter.
	// That is 16 KiB, for up to 64 filters.
	maxRequest       = flow.MaxQuerySize / 4
	handshakeTimeout = 10 * time.Second
)

// healthService is the name that "hubble status" checks.
const healthService = "hubble.server.Observer"

// Server serves Hubble's API for the mesh, as hubble-relay does.
type Server struct {
	Flows flow.Observer
	// Name identifies the server in node status events.
	Name    string
	Version string
}

// CheckLoopback rejects an address on which the API must not be served without
// TLS. Host names are rejected because they may resolve to anything.
func CheckLoopback(address string) error {
	if a, err := netip.ParseAddrPort(address); err != nil || !a.Addr().IsLoopback() {
		return fmt.Errorf("%q: want a loopback IP and a port, such as 127.0.0.1:4245, because this listener has no authentication", address)
	}
	return nil
}

// Serve serves plaintext on a Unix socket or a loopback address until ctx ends.
// It closes l.
func (s Server) Serve(ctx context.Context, l net.Listener) error {
	if l.Addr().Network() != "unix" {
		if err := CheckLoopback(l.Addr().String()); err != nil {
			l.Close()
			return err
		}
	}
	return s.serve(ctx, l)
}

// ServeTLS serves until ctx ends, and closes l. It calls config for each
// connection, which must authenticate the client.
func (s Server) ServeTLS(ctx context.Context, l net.Listener, config func(context.Context) (*tls.Config, error)) error {
	return s.serve(ctx, l, grpc.Creds(credentials.NewTLS(&tls.Config{
		MinVersion:         tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) { return config(hello.Context()) },
	})))
}

func (s Server) serve(ctx context.Context, l net.Listener, options ...grpc.ServerOption) error {
	server := grpc.NewServer(append(options,
		grpc.MaxRecvMsgSize(maxRequest), grpc.MaxHeaderListSize(maxRequest), grpc.MaxConcurrentStreams(maxCalls),
		grpc.ConnectionTimeout(handshakeTimeout), grpc.WaitForHandlers(true),
		// Pings free the streams of clients that have disappeared.
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 10 * time.Minute, Time: time.Minute, Timeout: 30 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	)...)
	checks := health.NewServer()
	checks.SetServingStatus(healthService, healthpb.HealthCheckResponse_SERVING)
	healthpb.RegisterHealthServer(server, checks)
	observerpb.RegisterObserverServer(server, &observer{Server: s, streams: make(chan struct{}, maxStreams)})
	peerpb.RegisterPeerServer(server, noPeers{})

	defer server.Stop()
	defer context.AfterFunc(ctx, server.Stop)()
	if err := server.Serve(connlimit.Listener(l, maxConnections)); err != nil && ctx.Err() == nil {
		return fmt.Errorf("serving Hubble's API on %s: %w", l.Addr(), err)
	}
	return nil
}
