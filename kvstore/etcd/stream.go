package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"causeway/kvstore"
)

// stream runs one etcd watch from the next revision, and delivers its events until
// it ends. It bypasses clientv3, which buffers without limit for a slow reader. Here
// flow control blocks the server instead, so no server can exhaust this process's
// memory.
func (w *watch) stream(ctx context.Context, generation <-chan struct{}) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.selector.current(), cancel)()
	watches := pb.NewWatchClient(w.client.ActiveConnection())
	stream, err := watches.Watch(ctx, grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(maxResponse))
	if err != nil {
		return err
	}
	if err := stream.Send(watchRequest(w.prefix, w.revision+1)); err != nil {
		return err
	}
	var held []*mvccpb.Event // of an incomplete revision
	for {
		resp, err := stream.Recv()
		if err != nil {
			return rpctypes.Error(err)
		}
		if resp.Canceled {
			return canceled(resp)
		}
		w.tracker.recordResponse(resp.Header)
		select {
		case <-generation: // etcd was replaced, so the watch must relist
			return nil
		default:
		}
		if resp.Created {
			w.tracker.recordWatchError(w, nil)
			if w.tracker.isDenied() {
				w.checkHealth() // the denial has ended
			}
			continue
		}
		var complete []*mvccpb.Event
		if complete, held, err = split(append(held, resp.Events...), resp.Fragment); err != nil {
			return err
		}
		if !w.deliverChanges(complete, resp) {
			return nil
		}
	}
}

func watchRequest(prefix string, start int64) *pb.WatchRequest {
	key := prefix
	end := clientv3.GetPrefixRangeEnd(prefix)
	if prefix == "" {
		key = "\x00"
		end = "\x00"
	}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte(key), RangeEnd: []byte(end), StartRevision: start, ProgressNotify: true, Fragment: true,
	}}}
}

// canceled returns why the server ended a watch.
func canceled(resp *pb.WatchResponse) error {
	switch {
	case resp.CompactRevision != 0:
		return rpctypes.ErrCompacted
	case resp.CancelReason != "":
		return fmt.Errorf("etcd canceled the watch: %s", resp.CancelReason)
	}
	return errors.New("etcd closed the watch")
}

// split separates the events of complete revisions from those of the last one, which
// may continue in the next fragment if more is set.
func split(events []*mvccpb.Event, more bool) (complete, held []*mvccpb.Event, err error) {
	if slices.ContainsFunc(events, func(ev *mvccpb.Event) bool { return ev.GetKv() == nil }) {
		return nil, nil, errors.New("etcd sent an event without a key")
	}
	if !more || len(events) == 0 {
		return events, nil, nil
	}
	last := events[len(events)-1].Kv.ModRevision
	at := len(events)
	size := 0
	for at > 0 && events[at-1].Kv.ModRevision == last {
		at--
		size += len(events[at].Kv.Key) + len(events[at].Kv.Value)
	}
	if size > maxResponse {
		return nil, nil, fmt.Errorf("etcd sent more than %d bytes in one change", maxResponse)
	}
	return events[:at], events[at:], nil
}

// deliverChanges delivers the events of complete revisions, which are only part of
// resp's if that is a fragment. It returns false if the watch has ended.
func (w *watch) deliverChanges(events []*mvccpb.Event, resp *pb.WatchResponse) bool {
	if len(events) == 0 {
		if !resp.Fragment {
			w.revision = max(w.revision, resp.Header.GetRevision())
		}
		return true
	}
	w.revision = max(w.revision, events[len(events)-1].Kv.ModRevision)
	batch := kvstore.Batch{Revision: w.revision}
	for _, raw := range events {
		key := string(raw.Kv.Key)
		if !strings.HasPrefix(key, w.prefix) {
			continue // not requested
		}
		ev := kvstore.Event{Kind: kvstore.EventPut, Key: key, Value: raw.Kv.Value, Revision: raw.Kv.ModRevision}
		if raw.Type == mvccpb.Event_DELETE {
			ev.Kind = kvstore.EventDelete
			ev.Value = nil
		}
		if ev, needed := w.keys.Apply(ev, raw.Kv.CreateRevision == raw.Kv.ModRevision); needed {
			batch.Events = append(batch.Events, ev)
		}
	}
	w.tracker.recordExcess(w, w.keys.Excess)
	w.scheduleQuotaRelist()
	return len(batch.Events) == 0 || w.deliver(batch)
}
