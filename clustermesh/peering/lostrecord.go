package peering

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/internal/connectlock"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/internal/intent"
)

// checkLost handles a caller with a valid certificate that no record has. It returns
// the response if the record may have been lost, and nil if the connection has ended.
func (v *server) checkLost(ctx context.Context, peer, user string) error {
	isNew, err1 := v.records.Exists(ctx, peerstore.NewStoreKey)
	restored, err2 := v.records.Exists(ctx, peerstore.RestoredKey)
	connecting, err3 := v.records.Exists(ctx, connectlock.Key)
	s, err4 := v.records.Current(ctx, peer)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return v.localFailure(err)
	}
	link := s.Link.Value
	switch {
	case link.Rejects(user), link.State == intent.Disconnected && link.Connection == "" && !connecting:
		return nil
	case isNew || restored || s.Lost:
	case s.Record != nil && s.Record.User == user, s.Record == nil && v.Follows != nil && v.Follows(peer, user):
		return rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN,
			"its etcd currently has no record of this cluster; try again")
	default:
		return nil
	}
	// A joiner issues the certificate just before it writes the record.
	if s.Record == nil && !s.Lost && !connecting {
		lost := s.State
		lost.Lost = true
		_ = v.records.Commit(ctx, s, lost) // on failure, the peer's next request repeats this
	}
	if isNew {
		return rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN,
			"its etcd is new and has no record of this cluster: run clustermesh kvstore restore there, "+
				"or disconnect and reconnect")
	}
	return rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN, "its etcd has lost this connection, and no restored backup "+
		"had it: run clustermesh kvstore restore there with a newer one, or disconnect and reconnect")
}
