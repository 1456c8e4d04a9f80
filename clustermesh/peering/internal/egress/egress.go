// Package egress carries a CA holder's connections to transit peers through an agent,
// because a holder has no transit process. TLS is end to end, so the agent sees only
// ciphertext.
package egress

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/tunnel/transit"
)

// maxChunk is the most data in one EgressMessage.
const maxChunk = 16 << 10

// Dial opens a transit stream at the agent that l leads to. It closes l if that fails,
// and otherwise when the stream ends.
func Dial(ctx context.Context, l *nodelink.Conn, cluster, service, address string) (net.Conn, error) {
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
		return nil, fromStatus(err)
	}
	near, far := net.Pipe()
	go func() { // until the caller closes its end
		defer l.Close()
		splice(stream, far)
	}()
	return near, nil
}

// toStatus is an agent's response if it cannot open a stream.
func toStatus(err error) error {
	if errors.Is(err, transit.ErrNoOffer) {
		return status.Error(codes.NotFound, err.Error())
	}
	return status.Error(codes.Aborted, err.Error())
}

// fromStatus is the inverse of [toStatus].
func fromStatus(err error) error {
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

type messageStream interface {
	Send(*rpc.EgressMessage) error
	Recv() (*rpc.EgressMessage, error)
}

// splice copies in both directions until either ends, and closes conn. The caller
// must then end the stream.
func splice(stream messageStream, conn net.Conn) {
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
	_, _ = io.CopyBuffer(streamWriter{stream}, struct{ io.Reader }{conn}, make([]byte, maxChunk))
}

type streamWriter struct{ stream messageStream }

func (w streamWriter) Write(b []byte) (int, error) {
	return len(b), w.stream.Send(&rpc.EgressMessage{Data: slices.Clone(b)}) // gRPC may keep a message
}

// Server is the agent's end of [Dial].
type Server struct {
	rpc.UnimplementedEgressServer
	// DialTransit opens the stream. If it is nil, all requests are rejected.
	DialTransit func(ctx context.Context, cluster, service, address string) (net.Conn, error)
}

// Open connects a CA holder to the service that its first message names.
func (s Server) Open(stream grpc.BidiStreamingServer[rpc.EgressMessage, rpc.EgressMessage]) error {
	ctx := stream.Context()
	if !nodelink.CallerOf(ctx).HasCAKey || s.DialTransit == nil {
		return rpc.Reject(codes.PermissionDenied, rpc.Refusal_UNKNOWN, "the request is only for the cluster's CA holder")
	}
	to, err := stream.Recv()
	if err != nil {
		return err
	}
	conn, err := s.DialTransit(ctx, to.GetCluster(), to.GetService(), to.GetAddress())
	if err != nil {
		return toStatus(err)
	}
	if err := stream.Send(&rpc.EgressMessage{}); err != nil {
		conn.Close()
		return err
	}
	splice(stream, conn)
	return nil
}
