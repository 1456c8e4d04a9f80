package nodeapi

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
)

// ServerConfig configures a [Server].
type ServerConfig struct {
	Authenticate Authenticator
	Directory    Directory
	// Admit, if set, is asked for every call of an authenticated node. Its error
	// wraps [ErrDenied] for a node that is revoked.
	Admit func(node string) error
	// TLS and Identify replace Authenticate and Directory in a cluster without
	// Kubernetes, where callers have a client certificate or a join token.
	TLS      *tls.Config
	Identify Identifier
	// Addresses, if set, lists the IPs of the cluster's nodes. Each gets connections
	// and reviews that other sources cannot use up.
	Addresses func(context.Context) ([]netip.Addr, error)
	// ReviewEvery is how long a token's review is cached. An open stream ends
	// within twice this time after its token becomes invalid. Default 30 s.
	ReviewEvery time.Duration
	Log         *slog.Logger
}

// Server is one replica's end of the node API. It is a [grpc.ServiceRegistrar].
type Server struct {
	cfg  ServerConfig
	grpc *grpc.Server
	auth *auth
	pin  string
	// unlisted is why the directory may lack this replica.
	unlisted atomic.Pointer[error]
}

const maxStreams = 32 // per connection

// NewServer returns a server with a new TLS key.
func NewServer(cfg ServerConfig) (*Server, error) {
	cert, err := newCertificate()
	if err != nil {
		return nil, fmt.Errorf("generate the node API's key: %w", err)
	}
	s := &Server{cfg: cfg, pin: pinOf(cert.Leaf), auth: newAuth(cfg.Authenticate, cmp.Or(cfg.ReviewEvery, 30*time.Second))}
	s.auth.admitted = cfg.Admit
	s.auth.identify = cfg.Identify
	config := cfg.TLS
	s.unlisted.Store(new(error))
	if config == nil {
		config = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true}
		s.unlisted.Store(new(errors.New("its address is not published yet")))
	}
	s.grpc = grpc.NewServer(
		grpc.Creds(credentials.NewTLS(config)),
		grpc.ConnectionTimeout(firstCall), grpc.MaxConcurrentStreams(maxStreams), grpc.MaxHeaderListSize(16<<10),
		grpc.MaxRecvMsgSize(maxRequest), grpc.MaxSendMsgSize(maxResponse), grpc.WaitForHandlers(true),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 5 * time.Minute, Time: 30 * time.Second, Timeout: 10 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}),
		grpc.UnaryInterceptor(s.unary), grpc.StreamInterceptor(s.stream),
	)
	return s, nil
}

// RegisterService adds a service. Call it before Serve.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, impl any) {
	s.grpc.RegisterService(desc, impl)
}

// Serve publishes the listener's address and serves until ctx ends.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	address, err := netip.ParseAddrPort(l.Addr().String())
	if err != nil {
		return errors.Join(err, l.Close())
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if s.cfg.Directory != nil {
		tasks.Go(func() { s.announce(ctx, address) })
	}
	if s.cfg.Addresses != nil {
		tasks.Go(func() { s.auth.addresses.follow(ctx, s.cfg.Addresses, s.cfg.Log) })
	}
	tasks.Go(func() { <-ctx.Done(); s.grpc.Stop() })
	if err := s.grpc.Serve(limit(l, s.auth.addresses)); ctx.Err() == nil {
		return fmt.Errorf("serve the node API: %w", err)
	}
	return nil
}

// Problem returns why agents may not find this replica, or nil.
func (s *Server) Problem() error { return *s.unlisted.Load() }

func (s *Server) unary(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	node, err := s.auth.admit(ctx)
	if err != nil {
		return nil, err
	}
	return handle(context.WithValue(ctx, nodeKey{}, node), request)
}

// stream cancels the handler's context once the token is no longer valid.
func (s *Server) stream(service any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	node, err := s.auth.admit(stream.Context())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(context.WithValue(stream.Context(), nodeKey{}, node))
	defer cancel(nil)
	go func() { cancel(s.reauthenticate(ctx)) }()
	err = handle(service, &nodeStream{stream, ctx})
	if ctx.Err() != nil && stream.Context().Err() == nil {
		return context.Cause(ctx)
	}
	return err
}

// reauthenticate returns when ctx ends or its token fails a review.
func (s *Server) reauthenticate(ctx context.Context) error {
	tick := time.NewTicker(s.auth.validFor)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if _, err := s.auth.authenticate(ctx, func() bool { return true }); err != nil {
				return err
			}
		}
	}
}

type nodeStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *nodeStream) Context() context.Context { return s.ctx }

// SendMsg protects against a handler that ignores its context.
func (s *nodeStream) SendMsg(message any) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return s.ServerStream.SendMsg(message)
}
