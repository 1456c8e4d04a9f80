package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/records"
)

// LocalMethod handles one request. It may call send concurrently.
type LocalMethod func(ctx context.Context, request []byte, send func(any)) error

func Method[T any](handle func(ctx context.Context, request T, send func(any)) error) LocalMethod {
	return func(ctx context.Context, text []byte, send func(any)) error {
		var request T
		if json.Unmarshal(text, &request) != nil { // its errors may quote a key
			return errors.New("the request is invalid")
		}
		return handle(ctx, request, send)
	}
}

// LocalHandler serves Local to the callers that admit accepts.
type LocalHandler struct {
	UnimplementedLocalServer
	Auth    *nodelink.Authenticator
	Admit   func(c nodelink.Caller, method string) error
	Methods map[string]LocalMethod
}

func (l LocalHandler) Call(req *LocalRequest, stream grpc.ServerStreamingServer[LocalResponse]) error {
	caller := nodelink.CallerOf(stream.Context())
	if err := l.Auth.Authorize(caller); err != nil {
		return AsRefusal(err)
	}
	if err := l.Admit(caller, req.GetMethod()); err != nil {
		return err
	}
	handle := l.Methods[req.GetMethod()]
	if handle == nil {
		return Reject(codes.Unimplemented, Refusal_UNKNOWN,
			"unknown method %.40q: run the same release on all nodes", req.GetMethod())
	}
	var sending sync.Mutex
	err := handle(stream.Context(), req.GetJson(), func(item any) {
		sending.Lock()
		defer sending.Unlock()
		_ = stream.Send(&LocalResponse{Json: records.Encode(item)}) // if the client is gone, ctx is canceled
	})
	if err != nil {
		return status.Error(codes.Aborted, err.Error())
	}
	return nil
}

// maxLocalResponse bounds the memory that a node can make a CA holder use.
const maxLocalResponse = 16 << 20

// CallLocal makes one call. receive gets each value of the response, and may be nil.
func CallLocal(ctx context.Context, l *nodelink.Conn, method string, request any, receive func([]byte) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := NewLocalClient(l.GRPC).Call(ctx, &LocalRequest{Method: method, Json: records.Encode(request)})
	for size := 0; err == nil; {
		var item *LocalResponse
		item, err = stream.Recv()
		if err != nil || receive == nil {
			continue
		}
		size += len(item.GetJson())
		if size > maxLocalResponse || receive(item.GetJson()) != nil {
			return fmt.Errorf("%s sent an invalid response to %q", l.TLS.RemoteAddr(), method)
		}
	}
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	case status.Code(err) == codes.Aborted:
		return errors.New(nodelink.Sanitize(status.Convert(err).Message()))
	}
	return fmt.Errorf("call %q at %s: %s", method, l.TLS.RemoteAddr(), nodelink.Sanitize(status.Convert(err).Message()))
}

// Into decodes a response into v.
func Into(v any) func([]byte) error {
	return func(text []byte) error { return json.Unmarshal(text, v) }
}

// Each passes every value of a response to use.
func Each[T any](use func(T)) func([]byte) error {
	return func(text []byte) error {
		var v T
		err := json.Unmarshal(text, &v)
		if err == nil {
			use(v)
		}
		return err
	}
}
