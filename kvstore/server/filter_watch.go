//go:build linux

package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/internal/protocol"
)

// fragmentBytes is the size at which a filtered response is split, if the client
// permits that.
const fragmentBytes = 1 << 20

// errHistoryLost ends a stream whose watch has fallen behind a compaction. The
// client resumes, and is then told to list again.
var errHistoryLost = status.Error(codes.Unavailable, "etcdserver: the watch is behind a compaction: try again")

// stream is the stream interceptor. A stream has one selection, and ends when
// that changes.
func (f *readFilter) stream(
	srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	r, err := f.readerOf(stream.Context())
	if err != nil {
		return err
	}
	if r == nil {
		return handler(srv, stream)
	}
	var following sync.WaitGroup
	defer following.Wait()
	ctx, end := context.WithCancelCause(stream.Context())
	defer end(nil)
	revision := r.kv.Rev()
	selection, err := r.selectionAt(ctx, revision)
	if err != nil {
		return err
	}
	s := &filteredStream{
		ServerStream: stream, ctx: ctx, end: end, reader: r, selection: selection, watches: map[int64]filteredWatch{},
	}
	if r.indirect {
		s.ctx = asRoot(ctx)
	}
	following.Go(func() { s.followInputs(revision + 1) })
	err = handler(srv, s)
	if cause := context.Cause(ctx); errors.Is(cause, errSelectionChanged) || errors.Is(cause, errHistoryLost) {
		return cause
	}
	return err
}

// asRoot makes etcd authorize a stream's watches as root, because the user's role
// has none of the keys. filteredStream confines them to Prefix instead.
func asRoot(ctx context.Context) context.Context {
	var root peer.Peer
	if p, ok := peer.FromContext(ctx); ok {
		root = *p
	}
	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: protocol.RootUser}}}
	root.AuthInfo = credentials.TLSInfo{State: tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{chain}}}
	return peer.NewContext(ctx, &root)
}

// filteredStream is a limited user's watch stream.
type filteredStream struct {
	grpc.ServerStream
	ctx       context.Context
	end       context.CancelCauseFunc
	reader    *filteredReader
	selection *compiled

	mu sync.Mutex
	// requested holds the watches that etcd has yet to confirm, which it does in
	// order.
	requested []filteredWatch
	// watches is used only by SendMsg, which etcd calls from one goroutine.
	watches map[int64]filteredWatch
}

// filteredWatch has the options that the stream applies in place of etcd.
type filteredWatch struct {
	prevKV, fragment bool
	filters          []pb.WatchCreateRequest_FilterType
	// compacted is set if the watch would continue from another selection. The
	// client may start a watch after that revision.
	compacted int64
}

// Context implements grpc.ServerStream.
func (s *filteredStream) Context() context.Context { return s.ctx }

// followInputs ends an idle stream as soon as its selection changes.
func (s *filteredStream) followInputs(start int64) {
	changes := s.reader.kv.NewWatchStream()
	defer changes.Close()
	for _, key := range s.reader.inputs {
		if _, err := changes.Watch(s.ctx, clientv3.AutoWatchID, []byte(key), nil, start); err != nil {
			s.end(errSelectionChanged)
		}
	}
	for {
		select {
		case <-s.ctx.Done():
			return
		case change, open := <-changes.Chan():
			if !open || !s.current(change.Revision) {
				s.end(errSelectionChanged)
				return
			}
		}
	}
}

// current reports whether the selection still applies, as of a revision or later.
func (s *filteredStream) current(revision int64) bool {
	// etcd notifies watchers just before it makes their revision readable.
	for s.reader.kv.Rev() < revision {
		if !wait.Sleep(s.ctx, 100*time.Microsecond) {
			return false
		}
	}
	return s.reader.hadSelection(s.ctx, s.selection, s.reader.kv.Rev())
}

// RecvMsg receives the next request, and records the options of a new watch.
func (s *filteredStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	req, _ := m.(*pb.WatchRequest)
	create := req.GetCreateRequest()
	if create == nil {
		return nil
	}
	if s.reader.indirect && !withinPrefix(create.Key, create.RangeEnd) {
		return rpctypes.ErrGRPCPermissionDenied
	}
	w := filteredWatch{compacted: s.compactedFor(create.StartRevision)}
	if w.compacted != 0 {
		create.StartRevision = 0
	}
	if s.selection.Admit != nil {
		w.prevKV = create.PrevKv
		w.fragment = create.Fragment
		w.filters = create.Filters
		create.PrevKv = false
		create.Fragment = false
		create.Filters = nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requested = append(s.requested, w)
	return nil
}

// compactedFor returns 0 if a client that has the keys from before start can
// continue there. Otherwise it returns the first revision that is known to have
// the stream's selection.
func (s *filteredStream) compactedFor(start int64) int64 {
	r := s.reader
	now := r.kv.Rev()
	if start <= 0 || start > now || r.hadSelection(s.ctx, s.selection, max(start-1, 1)) {
		return 0
	}
	first := max(start, r.kv.FirstRev())
	for _, revision := range s.selection.revisions {
		first = max(first, revision)
	}
	if !r.hadSelection(s.ctx, s.selection, first) { // an input was deleted
		return now
	}
	return first
}

// SendMsg filters a response. It sends nothing once the selection has changed, not
// even progress, so that the client resumes from before the change.
func (s *filteredStream) SendMsg(m any) error {
	resp, ok := m.(*pb.WatchResponse)
	if !ok {
		return status.Error(codes.Internal, "etcdserver: unexpected response on a watch stream")
	}
	if !s.current(resp.GetHeader().GetRevision()) {
		s.end(errSelectionChanged)
		return errSelectionChanged
	}
	if resp.Created {
		return s.sendCreated(resp)
	}
	w := s.watches[resp.WatchId]
	switch {
	case w.compacted != 0, resp.WatchId == clientv3.InvalidWatchID && s.awaitsCompacted():
		return nil
	case len(resp.Events) == 0 || s.selection.Admit == nil:
		return s.ServerStream.SendMsg(resp)
	}
	var events []*mvccpb.Event
	for _, ev := range resp.Events {
		shown, err := s.show(ev, w.prevKV)
		if err != nil {
			s.end(errHistoryLost)
			return errHistoryLost
		}
		events = append(events, shown...)
	}
	events = slices.DeleteFunc(events, func(ev *mvccpb.Event) bool { return etcd.FilteredOut(ev, w.filters) })
	return s.sendEvents(resp, events, w.fragment)
}

// awaitsCompacted reports whether a watch is about to be canceled. Progress for the
// whole stream can overtake that, and the client would then skip its listing.
func (s *filteredStream) awaitsCompacted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.requested, func(w filteredWatch) bool { return w.compacted != 0 })
}

func (s *filteredStream) sendCreated(resp *pb.WatchResponse) error {
	var w filteredWatch
	s.mu.Lock()
	if len(s.requested) > 0 {
		w = s.requested[0]
		s.requested = slices.Clone(s.requested[1:])
	}
	s.mu.Unlock()
	if err := s.ServerStream.SendMsg(resp); err != nil || resp.Canceled {
		return err
	}
	s.watches[resp.WatchId] = w
	if w.compacted == 0 {
		return nil
	}
	return s.ServerStream.SendMsg(&pb.WatchResponse{
		Header: resp.Header, WatchId: resp.WatchId, Canceled: true, CompactRevision: w.compacted,
	})
}

// show returns an event as the user sees it. A deletion has no value, so the previous
// one decides. A put that hides a visible entry becomes its deletion.
func (s *filteredStream) show(ev *mvccpb.Event, withPrevious bool) (shown []*mvccpb.Event, err error) {
	if !withPrevious && !s.selection.mayHide(ev.Kv.Key) && bytes.HasPrefix(ev.Kv.Key, []byte(kvstore.Prefix)) {
		return []*mvccpb.Event{ev}, nil
	}

	var now, before *mvccpb.KeyValue
	key := ev.Kv.Key
	revision := ev.Kv.ModRevision
	put := ev.Type == mvccpb.Event_PUT
	if put {
		now = s.selection.show(ev.Kv)
	}
	created := put && ev.Kv.CreateRevision == revision
	if !created {
		if before, err = s.reader.get(s.ctx, key, revision-1); err != nil {
			return nil, err
		}
		before = s.selection.show(before)
	}
	last := &mvccpb.Event{Type: mvccpb.Event_PUT, Kv: now}
	switch {
	case now == nil && before == nil:
		return nil, nil
	case now == nil:
		last.Type = mvccpb.Event_DELETE
		last.Kv = &mvccpb.KeyValue{Key: key, ModRevision: revision}
	case before == nil && !created:
		// Proxies count keys by creations and deletions, and their counts must agree.
		// So the entry is created first, and then put as a range returns it.
		shown = append(shown, &mvccpb.Event{Type: mvccpb.Event_PUT, Kv: &mvccpb.KeyValue{
			Key: key, Value: now.Value, CreateRevision: revision, ModRevision: revision, Version: 1, Lease: now.Lease,
		}})
	}
	if withPrevious {
		last.PrevKv = before
	}
	return append(shown, last), nil
}

// sendEvents sends nothing without events: clients would take an empty response for
// progress up to its header's revision, which a slow watch has not reached.
func (s *filteredStream) sendEvents(from *pb.WatchResponse, events []*mvccpb.Event, fragment bool) error {
	for len(events) > 0 {
		n := 0
		size := 0
		for ; n < len(events) && (!fragment || size < fragmentBytes); n++ {
			size += etcd.EventSize(events[n]) + len(events[n].PrevKv.GetValue())
		}
		err := s.ServerStream.SendMsg(&pb.WatchResponse{
			Header: from.Header, WatchId: from.WatchId, Events: events[:n], Fragment: n < len(events),
		})
		if err != nil {
			return err
		}
		events = events[n:]
	}
	return nil
}
