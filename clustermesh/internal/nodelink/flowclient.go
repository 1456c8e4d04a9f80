package nodelink

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/internal/wait/rtt"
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

// ErrNoReply means that a node or peer did not respond.
var ErrNoReply = errors.New("not responding")

// FlowClient reads flows from node servers, over pooled connections.
type FlowClient struct {
	Auth *Authenticator
	// Dialer connects to this cluster's nodes.
	Dialer Dialer
	// Open starts the gRPC call. recv returns the items of the next batch.
	Open func(ctx context.Context, conn *grpc.ClientConn, request []byte) (recv func() ([][]byte, error), err error)

	pool flowPool
}

// Close closes the pooled connections, each after its last request.
func (c *FlowClient) Close() { c.pool.closeAll() }

// flowTimeouts are the timeouts of a node or peer.
type flowTimeouts struct{ connect, reuse, silence time.Duration }

var nodeFlowTimeouts = flowTimeouts{flowConnectTimeout, flowReuseTimeout, flowSilence}

func peerFlowTimeouts(measured time.Duration) flowTimeouts {
	return flowTimeouts{
		connect: rtt.Timeout(flowConnectTimeout, measured, 2),
		reuse:   flowReuseTimeout + rtt.Trips(measured, 3), // a new connection is as quick as TCP's backoff
		silence: rtt.Timeout(flowSilence, measured, 1),
	}
}

// ReadNode sends a request to an agent of this cluster, at host:port, and passes
// each item of the response to receive.
func (c *FlowClient) ReadNode(ctx context.Context, endpoint string, request []byte, receive func([]byte) error) error {
	return c.read(ctx, "node "+endpoint, nodeFlowTimeouts, request, receive, func(ctx context.Context) (*Conn, error) {
		own, err := c.Auth.PinOwnNodes()
		if err != nil {
			return nil, fmt.Errorf("cannot be queried from node %s: %w", c.Auth.Self.Node, err)
		}
		conn, err := c.Dialer.DialTLS(ctx, own, endpoint)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrNoReply, err)
		}
		return own.newConn(conn, flowOptions(nodeFlowWindow)...)
	})
}

// ReadPeer is ReadNode for a peer with the measured RTT. Requests with the same key
// share a connection, which dial opens. If no agent responds, its error must wrap
// [ErrNoReply].
func (c *FlowClient) ReadPeer(
	ctx context.Context, key string, measured time.Duration, request []byte, receive func([]byte) error,
	dial func(context.Context, ...grpc.DialOption) (*Conn, error),
) error {
	timeouts := peerFlowTimeouts(measured)
	return c.read(ctx, "peer "+key, timeouts, request, receive, func(ctx context.Context) (*Conn, error) {
		return dial(ctx, flowOptions(peerFlowWindow)...)
	})
}

func flowOptions(window int32) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(peerFlowWindow),
		grpc.WithReadBufferSize(flowBuffer), grpc.WithWriteBufferSize(flowBuffer), grpc.WithMaxHeaderListSize(8 << 10),
	}
}

func (c *FlowClient) read(
	ctx context.Context, key string, timeouts flowTimeouts, request []byte, receive func([]byte) error,
	dial func(context.Context) (*Conn, error),
) error {
	for first := true; ; first = false {
		target, reused, err := c.pool.get(ctx, key, timeouts.connect, dial)
		if err != nil {
			return err
		}
		call := flowCall{request: request, receive: receive, timeout: timeouts.connect, silence: timeouts.silence}
		if reused && first {
			call.timeout = timeouts.reuse
		}
		err = call.run(ctx, c, target.conn)
		c.pool.put(target, call.broken)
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
	silence time.Duration // between responses
	// responded is set after the first response, and broken if the connection
	// should not be used again.
	responded, broken bool
}

func (c *flowCall) run(caller context.Context, client *FlowClient, conn *Conn) error {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	// The timer runs only while waiting for the server, not for a slow receive.
	silent := time.AfterFunc(c.timeout, cancel)
	defer silent.Stop()
	recv, err := client.Open(ctx, conn.GRPC, c.request)
	for err == nil {
		var batch [][]byte
		if batch, err = recv(); err != nil {
			break
		}
		silent.Stop()
		if conn.verifyNode != nil {
			if err := conn.verifyNode(); err != nil {
				c.broken = true
				return err
			}
		}
		c.responded = true
		for _, item := range batch {
			if len(item) > MaxFlowItem {
				return fmt.Errorf("sent an item of %d bytes, and the limit is %d", len(item), MaxFlowItem)
			}
			if err := c.receive(item); err != nil {
				return err
			}
		}
		silent.Reset(c.silence)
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
		return fmt.Errorf("%w: no heartbeat for %s", ErrNoReply, c.silence)
	case timedOut:
		return fmt.Errorf("%w: no response within %s", ErrNoReply, c.timeout)
	case code == codes.Unavailable, code == codes.Canceled:
		return fmt.Errorf("%w: the connection was closed", ErrNoReply)
	}
	return errors.New(Sanitize(status.Convert(err).Message()))
}
