//go:build linux

package server

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// streams tracks a gRPC server's streams (watches and lease keepalives) by user. It
// ends all of them at shutdown, because a graceful stop would wait for them until
// its timeout of 5 s. It also ends those of a user who loses permissions, because
// etcd authorizes a watch only when it is created.
type streams struct {
	ctx context.Context
	end context.CancelFunc

	mu     sync.Mutex
	byUser map[string]map[*openStream]bool
	// holders returns the users that have a role; nil until the server has started.
	holders func(role string) []string
}

// openStream is a stream that is being served.
type openStream struct {
	grpc.ServerStream
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// Context implements grpc.ServerStream.
func (s *openStream) Context() context.Context { return s.ctx }

// errRevoked ends the streams of a user who has lost permissions.
var errRevoked = status.Error(codes.PermissionDenied,
	"etcdserver: permission denied: the permissions of the certificate's user have changed")

// errPermissionsChanged ends the streams of a user who may still have access. The
// client retries, and etcd authorizes it again.
var errPermissionsChanged = status.Error(codes.Unavailable,
	"etcdserver: user permissions changed on another member: try again")

func newStreams() *streams {
	ctx, end := context.WithCancel(context.Background())
	return &streams{ctx: ctx, end: end, byUser: make(map[string]map[*openStream]bool)}
}

// stream is the stream interceptor. It registers the stream before etcd checks the
// user's permissions, so that no concurrent revocation misses it.
func (s *streams) stream(
	srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	ctx, cut := context.WithCancelCause(stream.Context())
	defer cut(nil)
	defer context.AfterFunc(s.ctx, func() { cut(nil) })()
	open := &openStream{ServerStream: stream, ctx: ctx, cancel: cut}
	user := callerOf(ctx).user
	s.add(user, open)
	defer s.remove(user, open)
	err := handler(srv, open)
	if cause := context.Cause(ctx); cause == errRevoked || cause == errPermissionsChanged {
		return cause
	}
	return err
}

// call serves a request, and ends the streams of the users who lose permissions
// by it.
func (s *streams) call(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	users, all := s.affectedUsers(req)
	resp, err := handler(ctx, req)
	if err == nil {
		s.revoke(users, all, errRevoked)
	}
	return resp, err
}

// affectedUsers returns the users who may lose permissions by a request. all
// means every user.
func (s *streams) affectedUsers(req any) (users []string, all bool) {
	switch r := req.(type) {
	case *pb.AuthUserDeleteRequest:
		return []string{r.GetName()}, false
	case *pb.AuthUserRevokeRoleRequest:
		return []string{r.GetName()}, false
	case *pb.AuthRoleDeleteRequest:
		return s.usersWithRole(r.GetRole())
	case *pb.AuthRoleRevokePermissionRequest:
		return s.usersWithRole(r.GetRole())
	case *pb.AuthRoleGrantPermissionRequest: // it may replace a permission with a weaker one
		return s.usersWithRole(r.GetName())
	case *pb.AuthEnableRequest:
		return nil, true
	}
	return nil, false
}

func (s *streams) usersWithRole(role string) (users []string, all bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.holders == nil {
		return nil, true
	}
	return s.holders(role), false
}

func (s *streams) setHolders(holders func(role string) []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holders = holders
}

// revoke ends the streams of the given users, or of all users, with cause.
func (s *streams) revoke(users []string, all bool, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if all {
		users = nil
		for user := range s.byUser {
			users = append(users, user)
		}
	}
	for _, user := range users {
		for open := range s.byUser[user] {
			open.cancel(cause)
		}
	}
}

func (s *streams) add(user string, open *openStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byUser[user] == nil {
		s.byUser[user] = make(map[*openStream]bool)
	}
	s.byUser[user][open] = true
}

func (s *streams) remove(user string, open *openStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byUser[user], open)
	if len(s.byUser[user]) == 0 {
		delete(s.byUser, user)
	}
}
