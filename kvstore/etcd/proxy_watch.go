//go:build linux

package etcd

import (
	"context"
	"errors"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/kvstore"
)

// Watch implements pb.WatchServer, for one watch per stream. It reads only the first
// request, so a client cancels its watch by closing the stream. The watch needs a prefix
// under Prefix and a positive start_revision. It supports watch_id, filters and
// progress_notify, but never returns prev_kv.
func (p *proxyService) Watch(stream pb.Watch_WatchServer) error {
	s, err := p.store(stream.Context())
	if err != nil {
		return err
	}
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	create := req.GetCreateRequest()
	prefix := string(create.GetKey())
	end := string(create.GetRangeEnd())
	if !strings.HasPrefix(prefix, kvstore.Prefix) || end != clientv3.GetPrefixRangeEnd(prefix) || create.StartRevision <= 0 {
		return status.Errorf(codes.InvalidArgument, "want a watch on a prefix under %s, with a start revision",
			kvstore.Prefix)
	}
	h, release, err := s.useHistory(create.StartRevision)
	if err != nil {
		return err
	}
	defer release()
	return h.serveWatch(stream.Context(), create, stream.Send)
}

// serveWatch sends a watch's responses until ctx ends, the client is dropped, or
// the history lacks the next revision.
//
// gRPC's Send blocks while the client does not read, and the server can only
// interrupt it by returning from the handler. Another goroutine therefore sends,
// and may still be in send when serveWatch returns.
func (h *history) serveWatch(ctx context.Context, req *pb.WatchCreateRequest, send sendFunc) error {
	ctx, drop := context.WithCancelCause(ctx)
	defer drop(nil)
	c := &client{drop: drop}
	defer h.addClient(c)()
	sent := make(chan error, 1)
	started := h.s.spawn(func() {
		sent <- h.sendResponses(ctx, req, func(resp *pb.WatchResponse) error {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			c.sending.Store(resp.Header.Revision)
			defer c.sending.Store(0)
			return send(resp)
		})
	})
	if !started {
		return kvstore.ErrClosed
	}
	var err error
	select {
	case err = <-sent:
	case <-ctx.Done():
	case <-h.ctx.Done():
	}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case h.ctx.Err() != nil:
		return errUpstreamLost
	}
	return err
}

type sendFunc func(*pb.WatchResponse) error

// sendResponses sends the same responses as etcd: a created response, the
// events, and a canceled response if the next revision is compacted.
//
// It never fragments a response, although clients permit it: they take the last
// revision of each response from a proxy as complete.
func (h *history) sendResponses(ctx context.Context, req *pb.WatchCreateRequest, send sendFunc) error {
	sendErr := send(&pb.WatchResponse{Header: h.header(), WatchId: req.WatchId, Created: true})
	if sendErr != nil {
		return sendErr
	}
	deliver := func(events []*mvccpb.Event, header *pb.ResponseHeader) bool {
		events = slices.DeleteFunc(events, func(ev *mvccpb.Event) bool { return FilteredOut(ev, req.Filters) })
		if len(events) > 0 || req.ProgressNotify {
			sendErr = send(&pb.WatchResponse{Header: header, WatchId: req.WatchId, Events: events})
		}
		return sendErr == nil
	}
	err := h.follow(ctx, string(req.Key), req.StartRevision, deliver)
	if errors.Is(err, rpctypes.ErrCompacted) {
		first, _ := h.span()
		return send(&pb.WatchResponse{Header: h.header(), WatchId: req.WatchId, Canceled: true, CompactRevision: first})
	}
	if err != nil {
		return err
	}
	return sendErr
}

func FilteredOut(ev *mvccpb.Event, filters []pb.WatchCreateRequest_FilterType) bool {
	if ev.Type == mvccpb.Event_DELETE {
		return slices.Contains(filters, pb.WatchCreateRequest_NODELETE)
	}
	return slices.Contains(filters, pb.WatchCreateRequest_NOPUT)
}
