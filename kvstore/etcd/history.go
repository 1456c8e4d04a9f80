package etcd

import (
	"bytes"
	"context"
	"errors"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// historyBytes bounds the events that a proxy retains. eventOverhead is the
	// memory of an event besides its key and value.
	historyBytes  = 8 << 20
	eventOverhead = 256
	// historyMargin is how many revisions before the first request a history
	// starts, because the nodes that follow may be a little further behind.
	historyMargin = 256
	// batchBytes is the size at which a batch takes no further revision.
	batchBytes = 256 << 10
	// historyPages bounds the pages of one etcd that a proxy assembles at a time, so
	// that a peer behind a slow link does not hold up the listings of the others.
	historyPages = 4
	// minProgressInterval is the minimum time between two progress notifications.
	minProgressInterval = 30 * time.Second
)

// history is a proxy's single watch on Prefix, with the most recent events.
// Each client reads it at its own pace, so no event crosses the WAN again for a
// client that is behind, and no client has a queue of its own.
type history struct {
	s *Shared
	// ctx ends when the history is retired, or the etcd is found to be another one.
	ctx        context.Context
	cancel     context.CancelFunc
	generation <-chan struct{}
	// progress asks the etcd to confirm that the history is up to date.
	progress chan struct{}
	pages    chan struct{} // semaphore
	// users is guarded by Shared.state.
	users int

	mu sync.Mutex
	// events are all those with revisions from first to last.
	events      []*mvccpb.Event
	first, last int64
	bytes       int
	clusterID   uint64
	changed     chan struct{}
	snapshot    *snapshot
	clients     map[*client]struct{}
}

// client is another node's watch stream.
type client struct {
	// sending is the revision of the response that is being sent, or 0.
	sending atomic.Int64
	// drop ends the stream with an error.
	drop context.CancelCauseFunc
}

// Reasons for which a proxy ends a client's stream.
var (
	errClientTooSlow = status.Error(codes.Aborted, "the client has fallen behind the proxy's history")
	errUpstreamLost  = status.Error(codeEtcdDown, "the proxy has lost its watch on etcd")
)

// useHistory returns the history, which is started near revision if there is none.
func (s *Shared) useHistory(revision int64) (h *history, release func(), err error) {
	generation := s.tracker.currentGeneration()
	known := s.tracker.lastPosition().revision
	s.state.Lock()
	defer s.state.Unlock()
	h = s.history
	if h == nil || h.generation != generation || h.ctx.Err() != nil {
		first := max(min(revision, known+1)-historyMargin, 1)
		h = &history{
			s: s, generation: generation, first: first, last: first - 1,
			progress: make(chan struct{}, 1), changed: make(chan struct{}), clients: map[*client]struct{}{},
			pages: make(chan struct{}, historyPages),
		}
		h.ctx, h.cancel = context.WithCancel(s.ctx)
		if !s.spawn(h.run) {
			h.cancel()
			return nil, nil, kvstore.ErrClosed
		}
		s.history = h
	}
	h.users++
	return h, func() {
		s.state.Lock()
		defer s.state.Unlock()
		h.users--
	}, nil
}

// retireHistory ends the watch on the etcd once it is unused.
func (s *Shared) retireHistory() {
	s.state.Lock()
	defer s.state.Unlock()
	switch h := s.history; {
	case h == nil:
	case h.users == 0 && s.route.kind != routeProxy && !s.serving():
		h.cancel()
		s.history = nil
	default:
		h.expireSnapshot()
	}
}

// serving reports whether other nodes use this one as a proxy. Needs state.
func (s *Shared) serving() bool {
	return time.Since(s.requested) < proxyLinger || (s.history != nil && s.history.hasClients())
}

func (h *history) hasClients() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.clients) > 0
}

func (h *history) run() {
	defer h.cancel()
	h.s.spawn(func() {
		select {
		case <-h.generation:
			h.cancel()
		case <-h.ctx.Done():
		}
	})
	for pause := minBackoff; h.ctx.Err() == nil; pause = min(2*pause, maxBackoff) {
		_, before := h.span()
		err := h.stream()
		if _, last := h.span(); last != before {
			pause = minBackoff
		}
		if denied(err) {
			h.s.checkHealth()
			pause = maxBackoff
		}
		if tooLarge(err) {
			h.restart(h.s.tracker.lastPosition().revision + 1)
		}
		wait.Sleep(h.ctx, jitter(pause))
	}
}

// stream appends the events from one upstream watch.
func (h *history) stream() error {
	var requests sync.WaitGroup
	defer requests.Wait()
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(h.ctx))
	defer cancel()
	defer context.AfterFunc(h.s.selector.current(), cancel)()
	watches := pb.NewWatchClient(h.s.client.ActiveConnection())
	stream, err := watches.Watch(ctx, grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(maxResponse))
	if err != nil {
		return err
	}
	_, last := h.span()
	if err := stream.Send(watchRequest(kvstore.Prefix, last+1)); err != nil {
		return err
	}
	requests.Go(func() { h.requestProgress(ctx, stream) })
	var held []*mvccpb.Event
	for {
		resp, err := stream.Recv()
		if err != nil {
			return rpctypes.Error(err)
		}
		if resp.CompactRevision != 0 {
			h.restart(max(resp.CompactRevision+1, h.s.tracker.lastPosition().revision-historyMargin))
		}
		if resp.Canceled {
			return canceled(resp)
		}
		h.s.tracker.recordResponse(resp.Header)
		if h.s.tracker.currentGeneration() != h.generation {
			return nil
		}
		if resp.Created {
			continue
		}
		var complete []*mvccpb.Event
		if complete, held, err = split(append(held, resp.Events...), resp.Fragment); err != nil {
			return err
		}
		if len(complete) > 0 || !resp.Fragment {
			if err := h.add(complete, resp.Header); err != nil {
				return err
			}
		}
	}
}

func (h *history) requestProgress(ctx context.Context, stream pb.Watch_WatchClient) {
	req := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
	for {
		select {
		case <-h.progress:
			if stream.Send(req) != nil || !wait.Sleep(ctx, minBackoff) {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

func (h *history) span() (first, last int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.first, h.last
}

// header returns the position up to which the history is complete.
func (h *history) header() *pb.ResponseHeader {
	h.mu.Lock()
	defer h.mu.Unlock()
	return &pb.ResponseHeader{ClusterId: h.clusterID, Revision: h.last}
}

// restart forgets all events, after the etcd could not deliver the next ones.
func (h *history) restart(first int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	first = max(first, h.last+1)
	h.events, h.bytes, h.first, h.last, h.snapshot = nil, 0, first, first-1, nil
	h.notify()
}

// notify wakes the readers. Needs mu.
func (h *history) notify() {
	close(h.changed)
	h.changed = make(chan struct{})
}

// add appends the events of complete revisions. Without events, the header is a
// progress notification.
func (h *history) add(events []*mvccpb.Event, header *pb.ResponseHeader) error {
	h.mu.Lock()
	if err := checkOrder(events, h.last); err != nil {
		h.mu.Unlock()
		return err
	}
	// Trimming comes first, so that readers can take even a batch over the limit.
	trimmed := h.trim()
	h.clusterID = header.GetClusterId()
	for _, ev := range events {
		stripEvent(ev)
		h.events, h.bytes, h.last = append(h.events, ev), h.bytes+EventSize(ev), ev.Kv.ModRevision
	}
	if len(events) == 0 {
		h.last = max(h.last, header.GetRevision())
	}
	first := h.first
	h.notify()
	h.mu.Unlock()
	if trimmed {
		// A client that does not read would retain its response, and keep this node
		// a proxy, although it can no longer catch up.
		h.dropClients(errClientTooSlow, func(sending int64) bool { return sending != 0 && sending+1 < first })
	}
	return nil
}

// trim drops the oldest revisions if the history is too large. Needs mu.
func (h *history) trim() bool {
	if h.bytes <= historyBytes {
		return false
	}
	n := 0
	for ; n < len(h.events) && (h.bytes > historyBytes*7/8 || h.events[n].Kv.ModRevision < h.first); n++ {
		h.bytes = h.bytes - EventSize(h.events[n])
		h.first = h.events[n].Kv.ModRevision + 1
	}
	// A copy, because readers may hold the old slice.
	h.events = append([]*mvccpb.Event(nil), h.events[n:]...)
	if h.snapshot != nil && h.snapshot.revision+1 < h.first {
		h.snapshot = nil
	}
	return true
}

func (h *history) addClient(c *client) (remove func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clients[c] = struct{}{}
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.clients, c)
	}
}

func (h *history) dropClients(cause error, match func(sending int64) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range h.clients {
		if match(c.sending.Load()) {
			c.drop(cause)
		}
	}
}

// follow passes the events under prefix to deliver, from revision next on, until
// that returns false. They are complete up to the header's revision. The error is
// rpctypes.ErrCompacted if the history does not have them.
func (h *history) follow(
	ctx context.Context, prefix string, next int64, deliver func([]*mvccpb.Event, *pb.ResponseHeader) bool,
) error {
	for lastSent := time.Now(); ; {
		h.mu.Lock()
		first := h.first
		last := h.last
		changed := h.changed
		clusterID := h.clusterID
		pending := h.events[eventsUpTo(h.events, next-1):]
		h.mu.Unlock()
		switch {
		case next < first:
			return rpctypes.ErrCompacted
		case next > last:
			select {
			case <-changed:
				continue
			case <-h.ctx.Done():
				return errRerouted
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		events, revision := nextBatch(pending, prefix, last)
		next = revision + 1
		if len(events) == 0 && time.Since(lastSent) < minProgressInterval {
			continue
		}
		lastSent = time.Now()
		if !deliver(events, &pb.ResponseHeader{ClusterId: clusterID, Revision: revision}) {
			return nil
		}
	}
}

// nextBatch returns the first events under prefix, and the revision up to which
// they are complete. pending is complete up to last.
func nextBatch(pending []*mvccpb.Event, prefix string, last int64) (events []*mvccpb.Event, revision int64) {
	size := 0
	under := []byte(prefix)
	for i, ev := range pending {
		if size >= batchBytes && ev.Kv.ModRevision != pending[i-1].Kv.ModRevision {
			return events, pending[i-1].Kv.ModRevision
		}
		if bytes.HasPrefix(ev.Kv.Key, under) {
			events, size = append(events, ev), size+EventSize(ev)
		}
	}
	return events, last
}

// await returns when the history is complete up to a revision. Writes outside
// Prefix raise the etcd's revision without an event, so it has to ask.
func (h *history) await(ctx context.Context, revision int64) error {
	again := time.NewTicker(2 * minBackoff)
	defer again.Stop()
	for {
		h.mu.Lock()
		last := h.last
		changed := h.changed
		h.mu.Unlock()
		if last >= revision {
			return nil
		}
		wait.Notify(h.progress)
		select {
		case <-changed:
		case <-again.C:
		case <-h.ctx.Done():
			return errRerouted
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// stripEvent removes the fields that the proxy has not asked for. EventSize does
// not count them, so a peer could otherwise use them to exceed historyBytes.
func stripEvent(ev *mvccpb.Event) {
	ev.PrevKv = nil
	ev.ProtoReflect().SetUnknown(nil)
	ev.Kv.ProtoReflect().SetUnknown(nil)
}

func EventSize(ev *mvccpb.Event) int { return len(ev.Kv.Key) + len(ev.Kv.Value) + eventOverhead }

// eventsUpTo returns how many of the ordered events are not after a revision.
func eventsUpTo(events []*mvccpb.Event, revision int64) int {
	return sort.Search(len(events), func(i int) bool { return events[i].Kv.ModRevision > revision })
}

// checkOrder rejects events that are out of order or not after a revision.
func checkOrder(events []*mvccpb.Event, after int64) error {
	least := after + 1
	for _, ev := range events {
		if ev.GetKv() == nil || ev.Kv.ModRevision < least {
			return errors.New("received events out of order")
		}
		least = ev.Kv.ModRevision
	}
	return nil
}
