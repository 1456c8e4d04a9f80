package peering

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// flowConnectTimeout bounds connecting, and then the first response. A dead
	// node or cluster delays a query by this long.
	flowConnectTimeout = 1500 * time.Millisecond
	// flowReuseTimeout bounds the first response on a pooled connection, whose
	// node may have died. A new connection is tried next.
	flowReuseTimeout = 500 * time.Millisecond
	// flowSilence is how long an open stream may go without a heartbeat.
	flowSilence = 3 * flowHeartbeat

	// A stream's window bounds the memory that a slow reader takes. There is a
	// stream to each node, and a peer's has the longer round trip.
	nodeFlowWindow = 64 << 10
	peerFlowWindow = 1 << 20
)

var (
	errNoFlows = errors.New("does not support flows; upgrade it")
	errNoReply = errors.New("not responding")
)

// AskNodeFlows sends a flow request to an agent of this cluster, at host:port,
// and passes each item of the response to receive. Its errors do not name the
// node.
func (s *Service) AskNodeFlows(
	ctx context.Context, endpoint string, request []byte, receive func(item []byte) error,
) error {
	return s.askFlows(ctx, "node "+endpoint, request, receive, func(ctx context.Context) (*link, error) {
		own, err := s.pinOwn()
		if err != nil {
			return nil, fmt.Errorf("cannot be queried from node %s: %w", s.Self.Node, err)
		}
		own.flows, own.isNode = true, s.nodeVerifier(own.cluster)
		conn, err := s.dialTLS(ctx, own, endpoint)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errNoReply, err)
		}
		return own.link(conn, flowOptions(nodeFlowWindow)...)
	})
}

// AskPeerFlows is AskNodeFlows for a peer, any of whose agents responds.
func (s *Service) AskPeerFlows(ctx context.Context, p Peer, request []byte, receive func(item []byte) error) error {
	return s.askFlows(ctx, "peer "+p.User+" "+p.Name(), request, receive, func(ctx context.Context) (*link, error) {
		who, err := pinOf(p)
		if err != nil {
			return nil, err
		}
		if end := who.cert.Leaf.NotAfter; s.Now().After(end) {
			return nil, fmt.Errorf("this cluster's certificate for it expired at %s: reconnect with a new token",
				stamp(end))
		}
		l, err := s.reachNodeOf(ctx, p, flowOptions(peerFlowWindow)...)
		if err != nil {
			return nil, fmt.Errorf("%w: %s", errNoReply, plain(err.Error()))
		}
		return l, nil
	})
}

func flowOptions(window int32) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(peerFlowWindow),
		grpc.WithReadBufferSize(flowBuffer), grpc.WithWriteBufferSize(flowBuffer), grpc.WithMaxHeaderListSize(8 << 10),
	}
}

func (s *Service) askFlows(
	ctx context.Context, key string, request []byte, receive func([]byte) error,
	dial func(context.Context) (*link, error),
) error {
	for first := true; ; first = false {
		conn, reused, err := s.pool.get(ctx, key, dial)
		if err != nil {
			return err
		}
		call := flowCall{request: request, receive: receive, timeout: flowConnectTimeout}
		if reused && first {
			call.timeout = flowReuseTimeout
		}
		err = call.run(ctx, conn.link)
		s.pool.put(conn, call.broken)
		if !call.broken || call.responded || !reused || !first {
			return err
		}
	}
}

// flowCall is one attempt at a request.
type flowCall struct {
	request []byte
	receive func([]byte) error
	timeout time.Duration // for the first response
	// responded is set after the first response, and broken if the connection
	// should not be used again.
	responded, broken bool
}

func (c *flowCall) run(caller context.Context, l *link) error {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	// The timer runs only while waiting for the server, not for a slow receive.
	silent := time.AfterFunc(c.timeout, cancel)
	defer silent.Stop()
	stream, err := NewFlowsClient(l.conn).Read(ctx, &FlowRequest{Json: c.request})
	for err == nil {
		var batch *FlowBatch
		if batch, err = stream.Recv(); err != nil {
			break
		}
		silent.Stop()
		if l.trusted != nil {
			if err := l.trusted(); err != nil {
				c.broken = true
				return err
			}
		}
		c.responded = true
		for _, item := range batch.GetItems() {
			if len(item) > MaxFlowItem {
				return fmt.Errorf("sent an item of %d bytes, and the limit is %d", len(item), MaxFlowItem)
			}
			if err := c.receive(item); err != nil {
				return err
			}
		}
		silent.Reset(flowSilence)
	}
	switch {
	case caller.Err() != nil:
		return caller.Err()
	case errors.Is(err, io.EOF) && c.responded:
		return nil
	}
	c.broken = status.Code(err) != codes.Aborted
	return c.explain(err, ctx.Err() != nil)
}

func (c *flowCall) explain(err error, timedOut bool) error {
	switch code := status.Code(err); {
	case timedOut && c.responded:
		return fmt.Errorf("%w: no heartbeat for %s", errNoReply, flowSilence)
	case timedOut:
		return fmt.Errorf("%w: no response within %s", errNoReply, c.timeout)
	case code == codes.Unimplemented:
		return errNoFlows
	case code == codes.Unavailable, code == codes.Canceled:
		return fmt.Errorf("%w: the connection was closed", errNoReply)
	}
	return errors.New(plain(status.Convert(err).Message()))
}
