//go:build linux

package server

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/internal/protocol"
)

// readFilter applies a [etcd.Filter] in the server's gRPC interceptors. It covers Range
// and Watch, because limits rejects every other call of a limited user.
//
// A user's selection is derived from the keys at a revision, so all members agree
// on it. Revisions at which it was different count as compacted: they cannot be
// read, and a client that depends on one lists again.
//
// Counts, limits and sorting apply to the visible entries, so each page scans the rest of
// its range. A deletion is sent if the previous value was visible. A put that hides an
// entry is sent as a deletion, and one that reveals it as a creation followed by the put.
type readFilter struct {
	filter etcd.Filter
	limits *limits
	server *atomic.Pointer[etcdserver.EtcdServer]
}

// These errors make a client retry.
var (
	errStarting         = status.Error(codes.Unavailable, "etcdserver: starting: try again")
	errNoSelection      = status.Error(codes.Unavailable, "etcdserver: this user's scope is not known: try again")
	errSelectionChanged = status.Error(codes.Unavailable, "etcdserver: this user's scope has changed: try again")
)

// readerOf returns nil if the caller's reads are not filtered.
func (f *readFilter) readerOf(ctx context.Context) (*filteredReader, error) {
	user := callerOf(ctx).user
	if f.filter == nil || !f.limits.isLimited(user) {
		return nil, nil
	}
	server := f.server.Load()
	if server == nil {
		return nil, errStarting
	}
	users := server.AuthStore()
	return &filteredReader{
		filter: f.filter, kv: server.Watchable(), user: user, inputs: f.filter.Inputs(user),
		indirect: !mayRead(users, user, kvstore.Prefix) && mayRead(users, user, etcd.FilteredPrefix),
		noRoles:  !users.IsAuthEnabled(),
	}, nil
}

func mayRead(users auth.AuthStore, user, key string) bool {
	for {
		err := users.IsRangePermitted(&auth.AuthInfo{Username: user, Revision: users.Revision()}, []byte(key), nil)
		if !errors.Is(err, auth.ErrAuthOldRevision) {
			return err == nil
		}
	}
}

// call is the unary interceptor.
func (f *readFilter) call(
	ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	switch req := req.(type) {
	case *pb.StatusRequest:
		if f.filter != nil {
			_ = grpc.SetHeader(ctx, metadata.Pairs(protocol.FilterHeader, "1")) // fails if the client is gone
		}
	case *pb.RangeRequest:
		r, err := f.readerOf(ctx)
		if err != nil {
			return nil, err
		}
		if r != nil {
			return r.serveRange(ctx, req, handler)
		}
	}
	return handler(ctx, req)
}

// filteredReader reads the keys for one request or stream of a limited user.
type filteredReader struct {
	filter etcd.Filter
	kv     mvcc.WatchableKV
	user   string
	inputs []string
	// indirect is true if the user's role has FilteredPrefix instead of Prefix.
	indirect bool
	// noRoles is true in a new etcd, which accepts the users of the one that it replaces.
	noRoles bool
	// last saves compiling the same inputs again.
	last atomic.Pointer[compiled]
}

// compiled is a selection with the revisions of its inputs, 0 for a missing one.
type compiled struct {
	etcd.Selection
	revisions []int64
}

// selectionAt returns the user's selection at a revision, which must be positive.
func (r *filteredReader) selectionAt(ctx context.Context, revision int64) (*compiled, error) {
	values := make([][]byte, len(r.inputs))
	revisions := make([]int64, len(r.inputs))
	for i, key := range r.inputs {
		kv, err := r.get(ctx, []byte(key), revision)
		if err != nil {
			return nil, err
		}
		values[i], revisions[i] = kv.GetValue(), kv.GetModRevision()
	}
	c := r.last.Load()
	if c == nil || !slices.Equal(c.revisions, revisions) {
		c = &compiled{r.filter.Compile(r.user, values), revisions}
		r.last.Store(c)
	}
	if c.Provisional && (r.indirect || r.noRoles) {
		return nil, errNoSelection
	}
	return c, nil
}

// hadSelection reports whether the user had this selection at a revision that is
// not compacted.
func (r *filteredReader) hadSelection(ctx context.Context, s *compiled, revision int64) bool {
	then, err := r.selectionAt(ctx, revision)
	return err == nil && then.ID == s.ID
}

// get returns nil for a missing key.
func (r *filteredReader) get(ctx context.Context, key []byte, revision int64) (*mvccpb.KeyValue, error) {
	kvs, err := r.read(ctx, key, nil, revision)
	if len(kvs) == 0 {
		return nil, err
	}
	return kvs[0], nil
}

// read returns up to protocol.ListPage keys, unfiltered.
func (r *filteredReader) read(ctx context.Context, key, end []byte, revision int64) ([]*mvccpb.KeyValue, error) {
	result, err := r.readRange(ctx, key, end, mvcc.RangeOptions{Rev: revision, Limit: protocol.ListPage})
	if err != nil {
		return nil, err
	}
	return result.KVs, nil
}

// readRange returns errors that name no key.
func (r *filteredReader) readRange(
	ctx context.Context, key, end []byte, options mvcc.RangeOptions,
) (*mvcc.RangeResult, error) {
	result, err := r.kv.Range(ctx, key, end, options)
	switch {
	case err == nil:
		return result, nil
	case errors.Is(err, mvcc.ErrCompacted):
		return nil, rpctypes.ErrGRPCCompacted
	case errors.Is(err, mvcc.ErrFutureRev):
		return nil, rpctypes.ErrGRPCFutureRev
	case ctx.Err() != nil:
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return nil, status.Error(codes.Unavailable, "etcdserver: failed to read the keys: try again")
}

// mayHide reports whether Admit decides about a key.
func (s *compiled) mayHide(key []byte) bool {
	return s.Admit != nil && bytes.HasPrefix(key, []byte(s.Within))
}

// show returns an entry as the user sees it, or nil if it is hidden or nil.
func (s *compiled) show(pair *mvccpb.KeyValue) *mvccpb.KeyValue {
	if pair == nil || !bytes.HasPrefix(pair.Key, []byte(kvstore.Prefix)) {
		return nil
	}
	value := pair.Value
	visible := true
	if s.mayHide(pair.Key) {
		value, visible = s.Admit(string(pair.Key), pair.Value)
	}
	if !visible {
		return nil
	}
	return &mvccpb.KeyValue{
		Key: pair.Key, Value: value, CreateRevision: pair.CreateRevision, ModRevision: pair.ModRevision,
		Version: pair.Version, Lease: pair.Lease,
	}
}

// withinPrefix reports whether a request's range has only keys under Prefix.
func withinPrefix(key, end []byte) bool {
	return bytes.HasPrefix(key, []byte(kvstore.Prefix)) && string(end) != "\x00" && string(end) <= protocol.PrefixEnd
}
