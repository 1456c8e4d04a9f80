package etcd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const (
	// nameHeader carries SharedConfig.Name.
	nameHeader = "causeway-etcd"
	// rttHeader carries a proxy's RTT to the etcd, in the response to a health check.
	// "0s" means that it has measured none.
	rttHeader = "causeway-rtt"
	// codeEtcdDown is a proxy's response when it cannot reach the etcd. It differs
	// from codes.Unavailable, which means that the proxy cannot be reached.
	codeEtcdDown = codes.FailedPrecondition

	// maxLag is how long a proxy may be behind the other one, with a nearby etcd. Eight RTTs
	// are added for a distant one.
	maxLag = 2 * time.Second
	// lagGrace is how long a client then still waits for it in all, because the
	// client may have been the slow one.
	lagGrace = 500 * time.Millisecond
	// feedMessages and feedBytes bound the responses read ahead from a proxy to
	// record their arrival times.
	feedMessages = 256
	feedBytes    = 1 << 20
	// proxyPageTimeout allows for the queue at a proxy when all nodes list at once.
	proxyPageTimeout = 20 * time.Second
	// proxyIdle is when the connection to a proxy that is not in use is closed.
	proxyIdle = 30 * time.Second
	// proxyBuffer is small because a proxy has a connection from every node.
	proxyBuffer = 4 << 10
)

// proxyConn is a client of a proxy.
type proxyConn struct {
	kvstore.Proxy
	name string
	conn *grpc.ClientConn
	// rtt is its RTT to the etcd as a time.Duration, or 0 if it has not reported one.
	rtt atomic.Int64
}

// errProbePending is a proxy's response while it waits for its own health check.
var errProbePending = status.Error(codeEtcdDown, "no response yet")

// wanTimeoutOf returns the timeout of proxies' round trips to the etcd. It uses the
// lowest RTT that they report, so that no single proxy can extend it.
func wanTimeoutOf(proxies []*proxyConn, base time.Duration, trips int) time.Duration {
	var reported []int64
	for _, c := range proxies {
		reported = append(reported, c.rtt.Load())
	}
	if len(reported) == 0 || slices.Min(reported) <= 0 {
		return base
	}
	return rtt.Timeout(base, time.Duration(slices.Min(reported)), trips)
}

func newProxyConn(p kvstore.Proxy, share SharedConfig) (*proxyConn, error) {
	conn, err := grpc.NewClient("passthrough:///proxy",
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return share.Dial(ctx, p) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()), // share.Dial has secured the connection
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay: 200 * time.Millisecond, Multiplier: 1.6, Jitter: 0.5, MaxDelay: maxBackoff,
			},
			MinConnectTimeout: protocol.DialTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
		grpc.WithIdleTimeout(proxyIdle), grpc.WithDisableServiceConfig(), grpc.WithMaxHeaderListSize(8<<10),
		grpc.WithStaticStreamWindowSize(protocol.FlowWindow), grpc.WithStaticConnWindowSize(protocol.FlowWindow),
		grpc.WithReadBufferSize(proxyBuffer), grpc.WithWriteBufferSize(proxyBuffer),
		// A page or a batch, and one more key or revision.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(2*maxResponse)),
	)
	if err != nil {
		return nil, err
	}
	return &proxyConn{Proxy: p, name: share.Name, conn: conn}, nil
}

func (c *proxyConn) close() { _ = c.conn.Close() }

func (c *proxyConn) named(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, nameHeader, c.name)
}

// check returns the etcd's position. The proxy asks the etcd if fresh is set, or
// if it has not seen the known position yet.
func (c *proxyConn) check(
	ctx context.Context, known position, fresh bool, timeout time.Duration,
) (*pb.ResponseHeader, error) {
	var header metadata.MD
	ctx, cancel := context.WithTimeout(c.named(ctx), timeout)
	defer cancel()
	resp, err := pb.NewKVClient(c.conn).Range(ctx, &pb.RangeRequest{
		Key: []byte(kvstore.Prefix), CountOnly: true, Serializable: !fresh, MinModRevision: known.revision,
		MinCreateRevision: int64(known.term),
	}, grpc.Header(&header))
	if values := header.Get(rttHeader); len(values) == 1 {
		if reported, err := time.ParseDuration(values[0]); err == nil {
			c.rtt.Store(int64(cmp.Or(reported, rtt.Max)))
		}
	}
	return resp.GetHeader(), err
}

// pageFor reads a page of a listing by the current route.
func (s *Shared) pageFor(
	ctx context.Context, from, end string, revision, limit int64,
) (*clientv3.GetResponse, error) {
	for {
		r, err := s.awaitRoute(ctx)
		if err != nil {
			return nil, err
		}
		read := s.page
		if r.kind == routePair {
			read = func(ctx context.Context, from, end string, revision, limit int64) (*clientv3.GetResponse, error) {
				return s.pairPage(ctx, r, &pb.RangeRequest{
					Key: []byte(from), RangeEnd: []byte(end), Revision: revision, Limit: limit,
				})
			}
		}
		bound, cancel := r.bound(ctx)
		resp, err := read(bound, from, end, revision, limit)
		cancel()
		if err == nil || r.ctx.Err() == nil || ctx.Err() != nil {
			return resp, err
		}
	}
}

// pairPage reads a page from both proxies, and returns it if it is the same.
func (s *Shared) pairPage(ctx context.Context, r *route, req *pb.RangeRequest) (*clientv3.GetResponse, error) {
	if req.Revision == 0 {
		var err error
		if req.Revision, err = s.pairRevision(ctx, r); err != nil {
			return nil, err
		}
	}
	var pages [2]*pb.RangeResponse
	var errs [2]error
	var asked sync.WaitGroup
	for i, c := range r.via {
		asked.Go(func() {
			ctx, cancel := context.WithTimeout(c.named(ctx), proxyPageTimeout)
			defer cancel()
			pages[i], errs[i] = pb.NewKVClient(c.conn).Range(ctx, req)
		})
	}
	asked.Wait()
	for i, err := range errs {
		// If both time out, the link to the etcd is slow, and other proxies would
		// only add to its load.
		if err != nil && !wait.Expired(ctx) && (!timedOut(errs[0]) || !timedOut(errs[1]) || req.Limit <= smallPage) {
			s.recordReadFailure(r.via[i].Node, err)
		}
	}
	if err := errors.Join(errs[:]...); err != nil {
		return nil, err
	}
	a := pages[0]
	b := pages[1]
	if a.More != b.More || a.Count != b.Count || !slices.EqualFunc(a.Kvs, b.Kvs, sameKV) {
		return nil, s.conflict(r, req.Revision)
	}
	return &clientv3.GetResponse{
		Header: &pb.ResponseHeader{Revision: req.Revision}, Kvs: a.Kvs, More: a.More, Count: a.Count,
	}, nil
}

// pairRevision returns the etcd's current revision. It is the higher of the two
// proxies' revisions, so that neither can roll a listing back.
func (s *Shared) pairRevision(ctx context.Context, r *route) (int64, error) {
	before := s.tracker.lastPosition()
	reports := checkProxies(ctx, r.via, before, true)
	a, b, ok := agreeing(reports, before)
	if ok {
		s.tracker.recordLinearizable(before, commonHeader(a.header, b.header))
		return max(a.header.GetRevision(), b.header.GetRevision(), 1), nil
	}
	failed := errors.Join(reports[0].err, reports[1].err)
	err := fmt.Errorf("the proxies do not agree on the revision of etcd: %v", failed)
	for _, report := range reports {
		if !wait.Expired(ctx) && (report.err != nil || failed == nil) {
			s.recordReadFailure(report.conn.Node, err)
		}
	}
	return 0, err
}

func sameKV(a, b *mvccpb.KeyValue) bool {
	return a.GetModRevision() == b.GetModRevision() && a.GetCreateRevision() == b.GetCreateRevision() &&
		bytes.Equal(a.GetKey(), b.GetKey()) && bytes.Equal(a.GetValue(), b.GetValue())
}

func sameEvent(a, b *mvccpb.Event) bool {
	return a.GetType() == b.GetType() && sameKV(a.GetKv(), b.GetKv())
}

// feed is one proxy's watch stream.
type feed struct {
	node     string
	messages chan message
	room     *semaphore.Weighted // for messages, in bytes
	err      error               // set before messages is closed
	// events have not been compared yet. The feed is complete up to revision.
	events    []*mvccpb.Event
	revision  int64
	clusterID uint64
	// received is when the events arrived, and overdue how long the client has
	// waited for this feed beyond maxLag.
	received time.Time
	overdue  time.Duration
	// extraLag is added to maxLag for a distant etcd, where loss stalls each proxy's
	// connection at different times.
	extraLag time.Duration
}

type message struct {
	*pb.WatchResponse
	received time.Time
}

func (m message) weight() int64 {
	size := 0
	for _, ev := range m.Events {
		size += len(ev.GetKv().GetKey()) + len(ev.GetKv().GetValue()) + eventOverhead
	}
	return int64(min(size, feedBytes))
}

func (f *feed) receive(ctx context.Context, c *proxyConn, req *pb.WatchRequest) {
	defer close(f.messages)
	stream, err := pb.NewWatchClient(c.conn).Watch(c.named(ctx))
	if err == nil {
		err = stream.Send(req)
	}
	for err == nil {
		var resp *pb.WatchResponse
		resp, err = stream.Recv()
		switch {
		case err != nil:
		case resp.Canceled:
			err = canceled(resp)
		case !resp.Created:
			m := message{resp, time.Now()}
			if err = f.room.Acquire(ctx, m.weight()); err != nil {
				break
			}
			select {
			case f.messages <- m:
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
	}
	f.err = err
}

// add takes a message, and reports whether the feed has advanced.
func (f *feed) add(resp message) (advanced bool, err error) {
	f.room.Release(resp.weight())
	if len(resp.Events) == 0 && resp.Header.GetRevision() <= f.revision {
		return false, nil
	}
	if err := checkOrder(resp.Events, f.revision); err != nil {
		return false, err
	}
	f.revision, f.clusterID, f.received = resp.Header.GetRevision(), resp.Header.GetClusterId(), resp.received
	if n := len(resp.Events); n > 0 {
		f.events = append(f.events, resp.Events...)
		f.revision = resp.Events[n-1].Kv.ModRevision
	}
	return true, nil
}

// take removes and returns the events up to a revision.
func (f *feed) take(revision int64) (events []*mvccpb.Event) {
	n := eventsUpTo(f.events, revision)
	events = f.events[:n]
	f.events = f.events[n:]
	if len(f.events) == 0 {
		f.events = nil
	}
	return events
}

// streamPair delivers the changes that both proxies of a route forward.
func (s *Shared) streamPair(ctx context.Context, r *route, w *watch, generation <-chan struct{}) error {
	var receivers sync.WaitGroup
	defer receivers.Wait()
	receiving, cancel := context.WithCancel(ctx)
	defer cancel()
	req := watchRequest(w.prefix, w.revision+1)
	var feeds [2]*feed
	for i, c := range r.via {
		feeds[i] = &feed{
			node: c.Node, messages: make(chan message, feedMessages),
			room: semaphore.NewWeighted(feedBytes), revision: w.revision,
		}
		receivers.Go(func() { feeds[i].receive(receiving, c, req) })
	}
	a := feeds[0]
	b := feeds[1]
	for {
		a.extraLag = wanTimeoutOf(r.via, 0, 1)
		b.extraLag = a.extraLag
		if err := s.advance(ctx, a, b); err != nil {
			return err
		}
		revision := min(a.revision, b.revision)
		if revision <= w.revision {
			continue
		}
		events := a.take(revision)
		if a.clusterID != b.clusterID || !slices.EqualFunc(events, b.take(revision), sameEvent) {
			return s.conflict(r, revision)
		}
		if len(events) > 0 {
			s.progressed()
		}
		if !w.forwarded(generation, events, &pb.ResponseHeader{ClusterId: a.clusterID, Revision: revision}) {
			return nil
		}
	}
}

// advance waits until the feed that is behind has advanced. The other one does
// not advance meanwhile, which bounds the events that wait for comparison.
func (s *Shared) advance(ctx context.Context, a, b *feed) error {
	if a.revision > b.revision {
		a, b = b, a
	}
	var alsoB <-chan message
	var stalled <-chan time.Time
	if a.revision == b.revision {
		alsoB = b.messages
	} else if len(b.events) > 0 {
		// The waits add up, so that a proxy cannot fall behind in small steps.
		due := time.Now()
		if left := maxLag + a.extraLag - due.Sub(b.received); left > 0 {
			due = due.Add(left)
			a.overdue = 0
		}
		timer := time.NewTimer(time.Until(due) + max(lagGrace-a.overdue, time.Millisecond))
		defer timer.Stop()
		defer func() { a.overdue += max(time.Since(due), 0) }()
		stalled = timer.C
	}
	for {
		var resp message
		f := a
		open := false
		select {
		case resp, open = <-a.messages:
		case resp, open = <-alsoB:
			f = b
		case <-stalled:
			err := fmt.Errorf("it has not forwarded revision %d within %s of node %s",
				b.events[0].Kv.ModRevision, maxLag+a.extraLag, b.node)
			s.avoid(a.node, penalty{until: time.Now().Add(stallPenalty)}, err)
			return err
		}
		advanced := false
		err := error(nil)
		if open {
			advanced, err = f.add(resp)
		} else {
			err = f.err
		}
		if err != nil && ctx.Err() == nil {
			s.recordReadFailure(f.node, err)
		}
		if err != nil || advanced {
			return err
		}
	}
}

// streamHistory delivers changes from this node's own history.
func (s *Shared) streamHistory(ctx context.Context, w *watch, generation <-chan struct{}) error {
	h, release, err := s.useHistory(w.revision + 1)
	if err != nil {
		return err
	}
	defer release()
	err = h.follow(ctx, w.prefix, w.revision+1, func(events []*mvccpb.Event, header *pb.ResponseHeader) bool {
		if len(events) > 0 {
			s.progressed()
		}
		return w.forwarded(generation, events, header)
	})
	if errors.Is(err, rpctypes.ErrCompacted) && w.prefix == kvstore.Prefix {
		s.recordReadFailure(selfNode, err)
	}
	return err
}

// selfNode names the local node in penalties and readFailures.
const selfNode = "(this node)"

// forwarded delivers events that are complete up to the header's revision. It
// returns false if the stream must end.
func (w *watch) forwarded(generation <-chan struct{}, events []*mvccpb.Event, header *pb.ResponseHeader) bool {
	w.tracker.recordForwarded(header)
	select {
	case <-generation:
		return false
	default:
	}
	delivered := w.deliverChanges(events, &pb.WatchResponse{Header: header})
	w.revision = max(w.revision, header.Revision)
	return delivered
}
