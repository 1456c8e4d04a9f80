package nodelink

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// Server serves the peering port. Connections first reach the front server,
// which has the limits of limits.go. From there, authorized ones move to the node
// server or the etcd proxy, depending on their TLS server name.
type Server struct {
	Auth *Authenticator
	// RegisterFront registers the services for connections that stay on the front
	// server. Their clients may be unauthenticated, so each handler must check.
	RegisterFront func(grpc.ServiceRegistrar)
	// RegisterNode registers the node server's services. See [CallerOf].
	RegisterNode func(grpc.ServiceRegistrar)
	// ServeEtcdProxy, if set, serves the admitted connections of the etcd proxy
	// until ctx is done.
	ServeEtcdProxy func(ctx context.Context, l net.Listener) error
	// Ready, if set, checks that this node can serve requests. See yield.
	Ready func(ctx context.Context) bool
	Log   *slog.Logger

	checking singleflight.Group
}

// yieldDelay exceeds the stagger of a distant client, but no client's timeout.
const yieldDelay = 750 * time.Millisecond

// yield delays a handshake while this node is not ready. Clients use
// the first endpoint that completes one, so they get another node. If there is none,
// they still get this one's response, which says what is wrong.
func (s *Server) yield(ctx context.Context, serverName string) {
	if s.Ready == nil || serverName == ProxyServerName(s.Auth.Self.Cluster) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, yieldDelay)
	defer cancel()
	// The client is not authenticated yet, so only one check runs at a time.
	if ready, _, _ := s.checking.Do("", func() (any, error) { return s.Ready(ctx), nil }); !ready.(bool) {
		<-ctx.Done()
	}
}

// TLSFunc is a [tls.Config.GetConfigForClient].
type TLSFunc = func(*tls.ClientHelloInfo) (*tls.Config, error)

// Serve serves until ctx is done, and terminates the peering API's TLS with apiTLS.
func (s *Server) Serve(ctx context.Context, listener net.Listener, apiTLS TLSFunc) error {
	node := s.startNodeServer(listener.Addr())
	defer node.stop()
	return s.serveFront(ctx, listener, node.dispatcher(apiTLS), newFirstRequests())
}

// ServePassthrough serves until ctx is done, and passes the peering API's
// connections through to a CA holder.
func (s *Server) ServePassthrough(ctx context.Context, listener net.Listener, holders HolderDialer) error {
	node := s.startNodeServer(listener.Addr())
	defer node.stop()
	noAPI := func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return nil, errors.New("this node does not serve the peering API")
	}
	through := &passthrough{
		TransportCredentials: node.dispatcher(noAPI), server: s, holders: holders, first: newFirstRequests(),
	}
	through.ctx, through.cancel = context.WithCancel(ctx)
	defer through.stop()
	return s.serveFront(ctx, listener, through, through.first)
}

func (s *Server) serveFront(
	ctx context.Context, listener net.Listener, creds credentials.TransportCredentials, first *firstRequests,
) error {
	g := grpc.NewServer(append(serverLimits(first), grpc.Creds(creds))...)
	s.RegisterFront(g)
	stop := context.AfterFunc(ctx, g.Stop) // Stop cancels the handlers and waits for them
	err := g.Serve(limitListener(listener, first))
	if !stop() || err == nil {
		g.Stop() // the Stop in AfterFunc may still be running
		return nil
	}
	return fmt.Errorf("serve the peering API at %s: %w", listener.Addr(), err)
}
