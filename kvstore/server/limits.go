//go:build linux

package server

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"causeway/kvstore/internal/protocol"
)

// limits restricts read-only users to Range and Watch. Other calls, such as lease
// grants, need no etcd permission and would consume memory.
type limits struct {
	limited func(user string) bool

	mu    sync.Mutex
	calls map[string]int // of limited users, by connection
}

func newLimits(limited func(user string) bool) *limits {
	return &limits{limited: limited, calls: make(map[string]int)}
}

// caller identifies the client of a request.
type caller struct {
	user       string // the common name of its certificate
	connection string
}

func callerOf(ctx context.Context) (c caller) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return c
	}
	c.connection = p.Addr.String()
	if info, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(info.State.VerifiedChains) > 0 {
		c.user = info.State.VerifiedChains[0][0].Subject.CommonName
	}
	return c
}

// call is the unary interceptor.
func (l *limits) call(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	c := callerOf(ctx)
	if !l.isLimited(c.user) {
		return handler(ctx, req)
	}
	if info.FullMethod != pb.KV_Range_FullMethodName {
		return nil, methodDenied(c.user, info.FullMethod)
	}
	if r, ok := req.(*pb.RangeRequest); !ok || len(r.GetKey()) > protocol.LimitedKey ||
		len(r.GetRangeEnd()) > protocol.LimitedKey {
		return nil, keyTooLong()
	}
	if err := l.enter(c); err != nil {
		return nil, err
	}
	defer l.leave(c)
	return handler(ctx, req)
}

// stream is the stream interceptor.
func (l *limits) stream(
	srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	c := callerOf(stream.Context())
	if !l.isLimited(c.user) {
		return handler(srv, stream)
	}
	if info.FullMethod != pb.Watch_Watch_FullMethodName {
		return methodDenied(c.user, info.FullMethod)
	}
	if err := l.enter(c); err != nil {
		return err
	}
	defer l.leave(c)
	return handler(srv, &limitedStream{ServerStream: stream})
}

func (l *limits) isLimited(user string) bool { return l.limited != nil && l.limited(user) }

func (l *limits) enter(c caller) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.calls[c.connection] >= protocol.LimitedCalls {
		return status.Errorf(codes.ResourceExhausted, "user %q is limited to %d concurrent requests per connection: "+
			"wait for some to finish", c.user, protocol.LimitedCalls)
	}
	l.calls[c.connection]++
	return nil
}

func (l *limits) leave(c caller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls[c.connection]--
	if l.calls[c.connection] == 0 {
		delete(l.calls, c.connection)
	}
}

// limitedStream is a limited user's watch stream.
type limitedStream struct {
	grpc.ServerStream
	watches int
}

// RecvMsg receives the next message and rejects it if it exceeds the user's
// limits.
func (s *limitedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	r, ok := m.(*pb.WatchRequest)
	if !ok {
		return nil
	}
	create := r.GetCreateRequest()
	if create == nil {
		return nil
	}
	if len(create.GetKey()) > protocol.LimitedKey || len(create.GetRangeEnd()) > protocol.LimitedKey {
		return keyTooLong()
	}
	s.watches++
	if s.watches > protocol.LimitedWatches {
		return status.Errorf(codes.ResourceExhausted, "this user is limited to %d watches per stream: "+
			"open another stream", protocol.LimitedWatches)
	}
	return nil
}

func methodDenied(user, method string) error {
	return status.Errorf(codes.PermissionDenied,
		"etcdserver: permission denied: user %q may only read and watch, not call %s", user, method)
}

func keyTooLong() error {
	return status.Errorf(codes.InvalidArgument, "the key exceeds %d bytes, the limit for this user", protocol.LimitedKey)
}
