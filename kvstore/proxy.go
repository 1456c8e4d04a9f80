//go:build linux

package kvstore

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// probeFresh is how long a proxy responds with the result of its last health
	// check, and probeWait how long it makes a client wait for a new one.
	probeFresh = probeInterval + probeTimeout
	probeWait  = time.Second
	// proxyPages bounds the pages that a proxy assembles at a time.
	proxyPages = 4
	// proxyStreams bounds the requests and watches of a connection.
	proxyStreams = 16
)

// ProxyServer forwards peers' etcds to the other nodes of the local cluster. It
// serves the part of etcd's API that a [Shared] uses: Range and Watch under
// Prefix. Watches are coalesced by etcd's gRPC proxy.
type ProxyServer struct {
	server *grpc.Server
}

// NewProxyServer returns a server for the stores that lookup returns by their
// SharedConfig.Name. lookup returns nil for an unknown name.
func NewProxyServer(lookup func(name string) *Shared) *ProxyServer {
	server := grpc.NewServer(
		grpc.WaitForHandlers(true), grpc.ConnectionTimeout(defaultRequestTimeout),
		grpc.MaxRecvMsgSize(4*limitedKey), grpc.MaxConcurrentStreams(proxyStreams), grpc.MaxHeaderListSize(8<<10),
		grpc.ReadBufferSize(proxyBuffer), grpc.WriteBufferSize(proxyBuffer),
		grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(64<<10),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 2 * proxyIdle, Time: proxyIdle, Timeout: keepaliveTime}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: keepaliveTime / 2, PermitWithoutStream: true}),
	)
	service := &proxyService{lookup: lookup, pages: make(chan struct{}, proxyPages)}
	pb.RegisterKVServer(server, service)
	pb.RegisterWatchServer(server, service)
	return &ProxyServer{server: server}
}

// Serve serves until ctx is done. The listener must return only connections that
// are encrypted, and authenticated as nodes of the local cluster.
func (p *ProxyServer) Serve(ctx context.Context, l net.Listener) error {
	defer p.server.Stop()
	defer context.AfterFunc(ctx, p.server.Stop)()
	if err := p.server.Serve(l); ctx.Err() == nil {
		return err
	}
	return nil
}

type proxyService struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	lookup func(name string) *Shared
	pages  chan struct{}
}

// store returns the store that a request names, which is a proxy from then on.
func (p *proxyService) store(ctx context.Context) (*Shared, error) {
	var s *Shared
	if names := metadata.ValueFromIncomingContext(ctx, nameHeader); len(names) == 1 {
		s = p.lookup(names[0])
	}
	if s == nil || s.ctx.Err() != nil {
		return nil, status.Error(codes.NotFound, "this node does not watch that etcd")
	}
	s.state.Lock()
	starting := !s.serving()
	s.requested = time.Now()
	s.state.Unlock()
	if starting {
		s.ask()
	}
	return s, nil
}

// Range implements pb.KVServer.
func (p *proxyService) Range(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	s, err := p.store(ctx)
	if err != nil {
		return nil, err
	}
	if req.CountOnly {
		header, err := s.position(ctx, position{revision: req.MinModRevision, term: uint64(req.MinCreateRevision)}, !req.Serializable)
		return &pb.RangeResponse{Header: header}, err
	}
	from, end := string(req.Key), string(req.RangeEnd)
	if !strings.HasPrefix(from, Prefix) || end <= from || end > prefixEnd || req.Revision <= 0 || req.Limit <= 0 {
		return nil, status.Errorf(codes.InvalidArgument, "want a range under %s, with a revision and a limit", Prefix)
	}
	limit := min(req.Limit, listPage)
	if end != prefixEnd { // a single key or a few, not worth a snapshot
		resp, err := s.page(ctx, from, end, req.Revision, min(limit, smallPage))
		if err != nil {
			return nil, status.Error(codes.Aborted, err.Error())
		}
		return &pb.RangeResponse{Kvs: resp.Kvs, More: resp.More, Count: resp.Count}, nil
	}
	h, release, err := s.useHistory(req.Revision + 1)
	if err != nil {
		return nil, err
	}
	defer release()
	reached, cancel := context.WithTimeout(ctx, defaultRequestTimeout)
	defer cancel()
	if err := h.await(reached, req.Revision); err != nil {
		return nil, errListAgain
	}
	select {
	case p.pages <- struct{}{}:
		defer func() { <-p.pages }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return h.page(ctx, from, req.Revision, limit)
}

// position responds to a client's health check. A position behind the client's
// means that the etcd was restored, so it is returned only after asking the etcd.
func (s *Shared) position(ctx context.Context, known position, fresh bool) (*pb.ResponseHeader, error) {
	now := time.Now()
	s.state.Lock()
	result := s.probed
	s.state.Unlock()
	recent := now.Sub(result.ended) < probeFresh || denied(result.err) && now.Sub(result.ended) < deniedInterval+probeFresh
	if !recent || result.err == nil && (fresh || s.contact.before().behind(known)) {
		if !fresh {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, probeWait)
			defer cancel()
		}
		var ok bool
		if result, ok = s.probeSince(ctx, now); !ok {
			return nil, status.Error(codeEtcdDown, "no response yet")
		}
	}
	switch {
	case denied(result.err):
		return nil, status.Error(codes.PermissionDenied, plainCause(result.err, probeTimeout))
	case result.err != nil:
		return nil, status.Error(codeEtcdDown, plainCause(result.err, probeTimeout))
	}
	at := s.contact.before()
	return &pb.ResponseHeader{ClusterId: at.clusterID, Revision: at.revision, RaftTerm: at.term}, nil
}

// Watch implements pb.WatchServer, for one watch per stream.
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
	if !strings.HasPrefix(prefix, Prefix) || string(create.GetRangeEnd()) != clientv3.GetPrefixRangeEnd(prefix) || create.GetStartRevision() <= 0 {
		return status.Errorf(codes.InvalidArgument, "want a watch on a prefix under %s, with a start revision", Prefix)
	}
	h, release, err := s.useHistory(create.StartRevision)
	if err != nil {
		return err
	}
	defer release()
	if first, _ := h.span(); create.StartRevision < first {
		return stream.Send(&pb.WatchResponse{Canceled: true, CompactRevision: first})
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	single := &singleWatch{Watch_WatchServer: stream, ctx: ctx, request: req}
	defer h.addClient(&client{sending: single.sending.Load, drop: cancel})()
	watches := h.watchServer()
	if watches == nil {
		return ErrClosed
	}
	return watches.Watch(single)
}

// watchServer returns etcd's gRPC proxy for the history, or nil after Close.
func (h *history) watchServer() pb.WatchServer {
	h.serveOnce.Do(func() {
		started := make(chan struct{})
		running := h.s.spawn(func() {
			var stopped <-chan struct{}
			h.watches, stopped = newWatchProxy(h.ctx, historyWatcher{h: h})
			close(started)
			<-stopped
		})
		if running {
			<-started
		}
	})
	return h.watches
}

// newWatchProxy starts etcd's gRPC proxy. stopped is closed when it has ended.
//
// When the last client of a range leaves, the proxy waits a second for its upstream
// goroutine, logs an error, and closes a channel on which that goroutine then panics.
// A paused or starved process gets there. So the log hook extends the wait, in steps
// that each let the goroutine run.
func newWatchProxy(ctx context.Context, upstream clientv3.Watcher) (server pb.WatchServer, stopped <-chan struct{}) {
	core := zapcore.NewCore(zapcore.NewJSONEncoder(zapcore.EncoderConfig{}), zapcore.AddSync(io.Discard), zapcore.ErrorLevel)
	log := zap.New(core, zap.Hooks(func(entry zapcore.Entry) error {
		if entry.Message == "failed to cancel etcd watcher" {
			for range 200 {
				runtime.Gosched()
				time.Sleep(10 * time.Millisecond)
			}
		}
		return nil
	}))
	return grpcproxy.NewWatchProxy(ctx, log, &clientv3.Client{KV: permitted{}, Watcher: upstream})
}

// singleWatch hands one validated request to the gRPC proxy.
type singleWatch struct {
	pb.Watch_WatchServer
	ctx     context.Context
	request *pb.WatchRequest
	sending atomic.Int64
}

func (w *singleWatch) Context() context.Context { return w.ctx }

func (w *singleWatch) Recv() (*pb.WatchRequest, error) {
	if req := w.request; req != nil {
		w.request = nil
		return req, nil
	}
	<-w.ctx.Done()
	return nil, w.ctx.Err()
}

func (w *singleWatch) Send(resp *pb.WatchResponse) error {
	// The proxy cancels a stream when it has to skip a message.
	if err := w.ctx.Err(); err != nil {
		return err
	}
	w.sending.Store(resp.Header.GetRevision())
	defer w.sending.Store(0)
	return w.Watch_WatchServer.Send(resp)
}

// permitted passes the gRPC proxy's permission check, which would be a request
// to the etcd for each watch. Watch has already checked the range.
type permitted struct{ clientv3.KV }

func (permitted) Do(context.Context, clientv3.Op) (clientv3.OpResponse, error) {
	return clientv3.OpResponse{}, nil
}

// historyWatcher is the gRPC proxy's upstream. The proxy only calls Watch.
type historyWatcher struct {
	clientv3.Watcher
	h *history
}

func (w historyWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	out := make(chan clientv3.WatchResponse)
	send := func(resp clientv3.WatchResponse) bool {
		if ctx.Err() != nil {
			return false // see newWatchProxy
		}
		select {
		case out <- resp:
			return true
		case <-ctx.Done():
			return false
		}
	}
	go func() {
		defer close(out)
		if !send(clientv3.WatchResponse{Header: &pb.ResponseHeader{}, Created: true}) {
			return
		}
		if !strings.HasPrefix(key, Prefix) { // the proxy's own watch for a lost leader
			<-ctx.Done()
			return
		}
		err := w.h.follow(ctx, key, clientv3.OpGet(key, opts...).Rev(), func(events []*mvccpb.Event, header *pb.ResponseHeader) bool {
			return send(clientv3.WatchResponse{Header: header, Events: events})
		})
		if errors.Is(err, rpctypes.ErrCompacted) {
			// The high revision keeps the proxy from adding clients to this watch.
			first, _ := w.h.span()
			send(clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: math.MaxInt64 - 1}, Canceled: true, CompactRevision: first})
		}
	}()
	return out
}
