package nodeapi

import (
	"bytes"
	"compress/flate"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const (
	// maxExchanged bounds a request of an Exchange, before compression.
	maxExchanged = 4 * maxRequest
	// exchangeTimeout covers a keepalive, which moves the client to another replica.
	exchangeTimeout = 20 * time.Second
)

func exchangeStream(handler grpc.StreamHandler) grpc.StreamDesc {
	return grpc.StreamDesc{StreamName: "Exchange", Handler: handler, ClientStreams: true, ServerStreams: true}
}

// HandleExchange serves the requests of an [Exchange]. Call it before Serve.
func (s *Server) HandleExchange(service string, handle func(context.Context, []byte) []byte) {
	s.RegisterService(&grpc.ServiceDesc{ServiceName: service, Streams: []grpc.StreamDesc{
		exchangeStream(func(_ any, stream grpc.ServerStream) error {
			for {
				var in wrapperspb.BytesValue
				// The context ends when the node is revoked.
				if err := stream.RecvMsg(&in); err != nil || stream.Context().Err() != nil {
					return err
				}
				request, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(in.Value)), maxExchanged+1))
				if err != nil || len(request) > maxExchanged {
					return status.Error(codes.InvalidArgument, "the request is malformed or too large")
				}
				if err := stream.SendMsg(wrapperspb.Bytes(handle(stream.Context(), request))); err != nil {
					return err
				}
			}
		}),
	}}, nil)
}

// Exchange sends idempotent requests, one at a time. They share a stream, so that
// a burst does not use up the node's rate limit, which its pods' SVIDs need.
type Exchange struct {
	Client  *Client
	Service string

	mu         sync.Mutex
	compressor *flate.Writer
	stream     grpc.ClientStream // nil while closed
	cancel     context.CancelFunc
}

// Do returns the response to a request.
func (e *Exchange) Do(ctx context.Context, request []byte) ([]byte, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	in := e.compress(request)
	out := new(wrapperspb.BytesValue)
	reused := e.stream != nil
	err := e.try(ctx, in, out)
	if err != nil && reused && ctx.Err() == nil { // Its replica or token may be gone.
		err = e.try(ctx, in, out)
	}
	switch {
	case err == nil:
		return out.Value, nil
	case ctx.Err() != nil:
		return nil, ctx.Err()
	default:
		return nil, errors.New(status.Convert(err).Message())
	}
}

// compress cannot fail, because it writes to memory.
func (e *Exchange) compress(request []byte) *wrapperspb.BytesValue {
	if e.compressor == nil {
		e.compressor, _ = flate.NewWriter(nil, flate.BestSpeed)
	}
	var out bytes.Buffer
	e.compressor.Reset(&out)
	_, _ = e.compressor.Write(request)
	_ = e.compressor.Close()
	return wrapperspb.Bytes(out.Bytes())
}

func (e *Exchange) try(ctx context.Context, in, out *wrapperspb.BytesValue) (err error) {
	defer func() {
		if err != nil {
			e.Close()
		}
	}()
	var lifetime context.Context
	if e.stream == nil {
		lifetime, e.cancel = context.WithCancel(context.WithoutCancel(ctx))
	}
	defer context.AfterFunc(ctx, e.cancel)()
	if e.stream == nil {
		desc := exchangeStream(nil)
		if e.stream, err = e.Client.NewStream(lifetime, &desc, "/"+e.Service+"/"+desc.StreamName); err != nil {
			return err
		}
	}
	// After io.EOF, RecvMsg returns the cause.
	if err := e.stream.SendMsg(in); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	return e.stream.RecvMsg(out)
}

// Close ends the stream. It must not run concurrently with Do.
func (e *Exchange) Close() {
	e.stream = nil
	if e.cancel != nil {
		e.cancel()
	}
}
