package peering

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/tunnel/transit"
)

// Connections to a peer's etcd and peering API, on any path. TLS is always end to
// end: transit nodes, and the agent that a CA holder goes through, see ciphertext.

// The services that [Config.DialTransit] reaches.
const (
	ServiceStore = "etcd"
	ServiceAPI   = "peering"
)

// dialerOf returns the dialer for a service of a peer, on its record's path.
func (c *peerClient) dialerOf(p records.Peer, service string) DialFunc {
	if !p.ByTransit() {
		return c.network.DialTCP
	}
	cluster := p.Name()
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := c.node.dialTransit(ctx, cluster, service, address)
		if err != nil {
			return nil, fmt.Errorf("through transit: %w", err)
		}
		return conn, nil
	}
}

// egressChunk is the most data in one EgressMessage.
const egressChunk = 16 << 10

// dialTransit opens a transit stream at an agent, since a CA holder has no
// transit process.
func (c *agentClient) dialTransit(ctx context.Context, cluster, service, address string) (net.Conn, error) {
	l, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, l.Close)
	stream, err := rpc.NewEgressClient(l.GRPC).Open(context.WithoutCancel(ctx))
	if err == nil {
		// Recv reports any failure.
		_ = stream.Send(&rpc.EgressMessage{Cluster: cluster, Service: service, Address: address})
		_, err = stream.Recv()
	}
	if !stop() {
		return nil, ctx.Err()
	}
	if err != nil {
		l.Close()
		c.directory.mu.Lock()
		c.directory.last = "" // another agent may have a link
		c.directory.mu.Unlock()
		return nil, fromEgressStatus(err)
	}
	near, far := net.Pipe()
	go func() { // until the caller closes its end
		defer l.Close()
		splice(stream, far)
	}()
	return near, nil
}

// egressStatus is an agent's response if it cannot open a stream.
func egressStatus(err error) error {
	if errors.Is(err, transit.ErrNoOffer) {
		return status.Error(codes.NotFound, err.Error())
	}
	return status.Error(codes.Aborted, err.Error())
}

// fromEgressStatus is the inverse of [egressStatus].
func fromEgressStatus(err error) error {
	s := status.Convert(err)
	text := nodelink.Sanitize(s.Message())
	if s.Code() == codes.NotFound || noOfferFrom06(text) {
		return noOfferError(text)
	}
	return errors.New(text)
}

// noOfferError is [transit.ErrNoOffer] in an agent's words.
type noOfferError string

func (e noOfferError) Error() string { return string(e) }
func (e noOfferError) Unwrap() error { return transit.ErrNoOffer }

type egressStream interface {
	Send(*rpc.EgressMessage) error
	Recv() (*rpc.EgressMessage, error)
}

// splice copies in both directions until either ends, and closes conn. The caller
// must then end the stream.
func splice(stream egressStream, conn net.Conn) {
	defer conn.Close()
	go func() {
		defer conn.Close()
		for {
			m, err := stream.Recv()
			if err == nil {
				_, err = conn.Write(m.GetData())
			}
			if err != nil {
				return
			}
		}
	}()
	_, _ = io.CopyBuffer(egressWriter{stream}, struct{ io.Reader }{conn}, make([]byte, egressChunk))
}

type egressWriter struct{ stream egressStream }

func (w egressWriter) Write(b []byte) (int, error) {
	return len(b), w.stream.Send(&rpc.EgressMessage{Data: slices.Clone(b)}) // gRPC may keep a message
}

// egressServer is the agent's end of [agentClient.dialTransit].
type egressServer struct {
	rpc.UnimplementedEgressServer
	cfg *Config
}

func (e egressServer) Open(stream grpc.BidiStreamingServer[rpc.EgressMessage, rpc.EgressMessage]) error {
	ctx := stream.Context()
	if !nodelink.CallerOf(ctx).HasCAKey || e.cfg.DialTransit == nil {
		return rpc.Reject(codes.PermissionDenied, rpc.Refusal_UNKNOWN, "the request is only for the cluster's CA holder")
	}
	to, err := stream.Recv()
	if err != nil {
		return err
	}
	conn, err := e.cfg.DialTransit(ctx, to.GetCluster(), to.GetService(), to.GetAddress())
	if err != nil {
		return egressStatus(err)
	}
	if err := stream.Send(&rpc.EgressMessage{}); err != nil {
		conn.Close()
		return err
	}
	splice(stream, conn)
	return nil
}

// DialFunc connects to a host:port.
type DialFunc = peernet.DialFunc
