//go:build linux

package etcd

import (
	"context"
	"net"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const (
	// probeFresh is how long a proxy responds with the result of its last health
	// check, and probeWait how long it makes a client wait for a new one.
	probeFresh = probeInterval + probeTimeout
	probeWait  = time.Second
	// proxyPages bounds the pages that a proxy assembles at a time.
	proxyPages = 4 * historyPages
	// proxyStreams bounds the requests and watches of a connection.
	proxyStreams = 16
)

// ProxyServer forwards peers' etcds to the other nodes of the local cluster. It
// serves the part of etcd's API that a [Shared] uses: Range and Watch under
// Prefix. All watches of an etcd are served from one upstream watch.
type ProxyServer struct {
	server *grpc.Server
}

// NewProxyServer returns a server for the stores that lookup returns by their
// SharedConfig.Name. lookup returns nil for an unknown name.
func NewProxyServer(lookup func(name string) *Shared) *ProxyServer {
	server := grpc.NewServer(
		grpc.WaitForHandlers(true), grpc.ConnectionTimeout(defaultRequestTimeout),
		grpc.MaxRecvMsgSize(4*protocol.LimitedKey), grpc.MaxConcurrentStreams(proxyStreams), grpc.MaxHeaderListSize(8<<10),
		grpc.ReadBufferSize(proxyBuffer), grpc.WriteBufferSize(proxyBuffer),
		grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(64<<10),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionIdle: 2 * proxyIdle, Time: proxyIdle, Timeout: keepaliveTime,
		}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: keepaliveTime / 2, PermitWithoutStream: true,
		}),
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
		s.checkHealth()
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
		known := position{revision: req.MinModRevision, term: uint64(req.MinCreateRevision)}
		header, err := s.position(ctx, known, !req.Serializable)
		_ = grpc.SetHeader(ctx, metadata.Pairs(rttHeader, s.wan.rtt.Get().String())) // fails if the client is gone
		return &pb.RangeResponse{Header: header}, err
	}
	from := string(req.Key)
	end := string(req.RangeEnd)
	if !strings.HasPrefix(from, kvstore.Prefix) || end <= from ||
		end > protocol.PrefixEnd || req.Revision <= 0 || req.Limit <= 0 {
		return nil, status.Errorf(codes.InvalidArgument,
			"want a range under %s, with a revision and a limit", kvstore.Prefix)
	}
	limit := min(req.Limit, protocol.ListPage)
	if end != protocol.PrefixEnd { // a single key or a few, not worth a snapshot
		resp, err := s.page(ctx, from, end, req.Revision, min(limit, smallPage))
		if err != nil {
			return nil, forwardedError(err)
		}
		return &pb.RangeResponse{Kvs: resp.Kvs, More: resp.More, Count: resp.Count}, nil
	}
	h, release, err := s.useHistory(req.Revision + 1)
	if err != nil {
		return nil, err
	}
	defer release()
	_, err = withTimeout(ctx, s.wan, defaultRequestTimeout, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, h.await(ctx, req.Revision)
	})
	if err != nil {
		return nil, errListAgain
	}
	for _, slots := range []chan struct{}{h.pages, p.pages} {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return h.page(ctx, from, req.Revision, limit)
}

// position responds to a client's health check. A position behind the client's
// means that the etcd was restored, so it is returned only after asking the etcd.
func (s *Shared) position(ctx context.Context, known position, fresh bool) (*pb.ResponseHeader, error) {
	now := time.Now()
	s.state.Lock()
	result := s.probed
	running := s.probing
	s.state.Unlock()
	age := now.Sub(result.ended)
	recent := age < probeFresh || (denied(result.err) && age < deniedInterval+probeFresh)
	if running != nil && running.begun.Sub(result.ended) < probeFresh {
		recent = true // a probe that waits behind a large response has not failed
	}
	since := now
	needsNew := fresh || s.tracker.lastPosition().behind(known)
	if running != nil && !needsNew {
		since = running.begun
	}
	if !recent || (result.err == nil && needsNew) {
		if !fresh {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, probeWait)
			defer cancel()
		}
		var ok bool
		result, ok = s.probeSince(ctx, since)
		if !ok {
			return nil, errProbePending
		}
	}
	switch {
	case denied(result.err):
		return nil, status.Error(codes.PermissionDenied, protocol.PlainCause(result.err, probeTimeout))
	case result.err != nil:
		return nil, status.Error(codeEtcdDown, protocol.PlainCause(result.err, probeTimeout))
	}
	at := s.tracker.lastPosition()
	return &pb.ResponseHeader{ClusterId: at.clusterID, Revision: at.revision, RaftTerm: at.term}, nil
}
