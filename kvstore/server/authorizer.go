//go:build linux

package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/internal/txn"
)

// authorizeAttempts bounds how often a request is checked while the keys that it
// depends on keep changing.
const authorizeAttempts = 3

// authorizer enforces a Confinement in the server's gRPC interceptors. The gRPC
// gateway is off, so there is no other way to the keys.
type authorizer struct {
	rules  etcd.Confinement
	server atomic.Pointer[etcdserver.EtcdServer]
}

func forbidden(user string, reason error) error {
	return status.Errorf(codes.PermissionDenied, "etcdserver: permission denied: user %q: %.600v", user, reason)
}

func (a *authorizer) confined(ctx context.Context) (user string, tag leaseTag, ok bool) {
	if a.rules == nil {
		return "", 0, false
	}
	user = callerOf(ctx).user
	owner, ok := a.rules.Owner(user)
	if !ok {
		return "", 0, false
	}
	return user, tagOf(owner), true
}

func (a *authorizer) call(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	user, tag, ok := a.confined(ctx)
	if !ok {
		return handler(ctx, req)
	}
	var writes []etcd.Write
	var err error
	switch r := req.(type) {
	case *pb.RangeRequest, *pb.StatusRequest, *pb.MemberListRequest:
	case *pb.PutRequest:
		writes, err = tag.writes(&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}, nil)
	case *pb.DeleteRangeRequest:
		writes, err = tag.writes(&pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}, nil)
	case *pb.TxnRequest:
		writes, err = tag.writes(&pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}, nil)
	case *pb.LeaseGrantRequest:
		handler, err = tag.granting(r, handler)
	case *pb.LeaseRevokeRequest:
		if !tag.owns(r.GetID()) {
			err = rpctypes.ErrGRPCLeaseNotFound
		}
	default:
		err = fmt.Errorf("it may not call %s", info.FullMethod)
	}
	if _, isStatus := status.FromError(err); !isStatus {
		err = forbidden(user, err)
	}
	if err != nil {
		return nil, err
	}
	return a.serve(ctx, user, writes, req, handler)
}

// serve applies a request if the rules allow it. The keys that they read become
// part of the request's conditions, so no other write can come between check
// and apply.
func (a *authorizer) serve(
	ctx context.Context, user string, writes []etcd.Write, req any, handler grpc.UnaryHandler,
) (any, error) {
	server := a.server.Load()
	if server == nil {
		return nil, status.Error(codes.Unavailable, "etcdserver: starting: try again")
	}
	txn, _ := req.(*pb.TxnRequest)
	simple := txn != nil && len(txn.GetFailure()) == 0
	for attempt := 1; ; attempt++ {
		stored := &localView{ctx: ctx, kv: server.KV()}
		denial := a.rules.Authorize(user, writes, stored)
		switch {
		case stored.err != nil:
			return nil, status.Errorf(codes.Unavailable, "etcdserver: authorize the request: %v", stored.err)
		case denial != nil:
		case len(stored.guards) == 0:
			return handler(ctx, req)
		case !simple:
			return nil, forbidden(user, errors.New("this write must be in a transaction without a failure branch"))
		default:
			guarded := slices.Concat(txn.GetCompare(), stored.guards)
			resp, err := handler(ctx, &pb.TxnRequest{Compare: guarded, Success: txn.GetSuccess()})
			if err != nil || resp.(*pb.TxnResponse).GetSucceeded() {
				return resp, err
			}
		}
		// A client that has lost a race expects a conflict, not a denial.
		if simple && len(txn.GetCompare()) > 0 {
			resp, err := handler(ctx, &pb.TxnRequest{Compare: txn.GetCompare()})
			if err != nil || !resp.(*pb.TxnResponse).GetSucceeded() {
				return resp, err
			}
		}
		switch {
		case attempt < authorizeAttempts:
		case denial != nil:
			return nil, forbidden(user, denial)
		default:
			return nil, status.Error(codes.Unavailable,
				"etcdserver: the keys changed while the request was authorized: try again")
		}
		// This member may be behind the others.
		if err := server.LinearizableReadNotify(ctx); err != nil {
			return nil, status.Errorf(codes.Unavailable, "etcdserver: authorize the request: %v", err)
		}
	}
}

func (a *authorizer) stream(
	srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	user, tag, ok := a.confined(stream.Context())
	switch {
	case !ok:
		return handler(srv, stream)
	case info.FullMethod != pb.Watch_Watch_FullMethodName && info.FullMethod != pb.Lease_LeaseKeepAlive_FullMethodName:
		return forbidden(user, fmt.Errorf("it may not call %s", info.FullMethod))
	}
	_, err := a.serve(stream.Context(), user, nil, nil, func(context.Context, any) (any, error) {
		return nil, handler(srv, ownLeasesStream{stream, tag})
	})
	return err
}

// removed reports whether a confined user no longer exists. Ending the streams of
// all confined users instead would do so for every node that joins.
func removed(users auth.AuthStore, rules etcd.Confinement, user string) bool {
	if rules == nil {
		return false
	}
	if _, confined := rules.Owner(user); !confined {
		return false
	}
	_, err := users.UserGet(&pb.AuthUserGetRequest{Name: user})
	return err != nil
}

// writes lists the writes of an op that runs only if all of given are true.
func (t leaseTag) writes(op *pb.RequestOp, given []*pb.Compare) (all []etcd.Write, err error) {
	switch r := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return nil, nil
	case *pb.RequestOp_RequestPut:
		put := r.RequestPut
		switch {
		case put.GetIgnoreValue() || put.GetIgnoreLease():
			return nil, errors.New("a put must specify its value and lease")
		case put.GetLease() != 0 && !t.owns(put.GetLease()):
			return nil, rpctypes.ErrGRPCLeaseNotFound
		}
		w := etcd.Write{Key: string(put.GetKey()), Value: put.GetValue(), Leased: put.GetLease() != 0}
		return []etcd.Write{t.conditional(w, given)}, nil
	case *pb.RequestOp_RequestDeleteRange:
		if len(r.RequestDeleteRange.GetRangeEnd()) > 0 {
			return nil, errors.New("it may not delete a range of keys")
		}
		return []etcd.Write{t.conditional(etcd.Write{Key: string(r.RequestDeleteRange.GetKey()), Delete: true}, given)}, nil
	case *pb.RequestOp_RequestTxn:
		request := r.RequestTxn
		// etcd checks these limits too, but only after this function has run.
		if len(given)+len(request.GetCompare()) > txn.MaxOps ||
			max(len(request.GetSuccess()), len(request.GetFailure())) > txn.MaxOps {
			return nil, rpctypes.ErrGRPCTooManyOps
		}
		onSuccess := slices.Concat(given, request.GetCompare())
		for i, op := range slices.Concat(request.GetSuccess(), request.GetFailure()) {
			conditions := given
			if i < len(request.GetSuccess()) {
				conditions = onSuccess
			}
			more, err := t.writes(op, conditions)
			if err != nil {
				return nil, err
			}
			for _, w := range more {
				w.Branched = op.GetRequestTxn() != nil || i >= len(request.GetSuccess())
				all = append(all, w)
			}
			if len(all) > 2*txn.MaxOps {
				return nil, rpctypes.ErrGRPCTooManyOps
			}
		}
		return all, nil
	}
	return nil, errors.New("the transaction has an unknown kind of operation")
}

// conditional fills in the state that the comparisons guarantee for a write's key.
func (t leaseTag) conditional(w etcd.Write, given []*pb.Compare) etcd.Write {
	for _, c := range given {
		if string(c.GetKey()) == w.Key && len(c.GetRangeEnd()) == 0 && c.GetResult() == pb.Compare_EQUAL {
			w.IfAbsent = w.IfAbsent || (c.GetTarget() == pb.Compare_CREATE && c.GetCreateRevision() == 0)
			w.IfOwn = w.IfOwn || (c.GetTarget() == pb.Compare_LEASE && t.owns(c.GetLease())) ||
				(c.GetTarget() == pb.Compare_VALUE && !w.Delete && bytes.Equal(c.GetValue(), w.Value))
		}
	}
	return w
}

// localView implements View on this member's copy of the keys.
type localView struct {
	ctx    context.Context
	kv     mvcc.KV
	guards []*pb.Compare
	err    error
}

func (v *localView) read(key string, end []byte, limit int64) []*mvccpb.KeyValue {
	result, err := v.kv.Range(v.ctx, []byte(key), end, mvcc.RangeOptions{Limit: limit})
	if err != nil {
		v.err = err
		return nil
	}
	return result.KVs
}

func (v *localView) guard(key string, end []byte, revision int64) {
	v.guards = append(v.guards, &pb.Compare{
		Key: []byte(key), RangeEnd: end, Result: pb.Compare_EQUAL, Target: pb.Compare_MOD,
		TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
	})
}

func (v *localView) Get(key string) ([]byte, bool) {
	for _, kv := range v.read(key, nil, 1) {
		v.guard(key, nil, kv.GetModRevision())
		return kv.GetValue(), true
	}
	v.guard(key, nil, 0)
	return nil, false
}

func (v *localView) Empty(prefix string) bool {
	end := []byte(clientv3.GetPrefixRangeEnd(prefix))
	if len(v.read(prefix, end, 1)) > 0 {
		return false
	}
	v.guard(prefix, end, 0)
	return true
}

func (v *localView) Peek(key string) ([]byte, bool) {
	for _, kv := range v.read(key, nil, 1) {
		return kv.GetValue(), true
	}
	return nil, false
}

func (v *localView) List(prefix string) (all []kvstore.Entry) {
	for _, pair := range v.read(prefix, []byte(clientv3.GetPrefixRangeEnd(prefix)), 0) {
		all = append(all, kvstore.Entry{Key: string(pair.GetKey()), Value: pair.GetValue(), Revision: pair.GetModRevision()})
	}
	return all
}
