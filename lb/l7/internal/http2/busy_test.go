package http2

import (
	"context"
	"io"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// Control frames that accompany messages may exceed the flood limit. Here
// gRPC's client and server send a PING for each message.
func TestBusyConnectionsLast(t *testing.T) {
	const messages = maxOverhead * 3 / 2
	t.Run("one message at a time", func(t *testing.T) {
		p := newProxy(t, nil, echoServer(t, nil))
		s, err := p.dial().NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true},
			"/test.Echo/Talk")
		if err != nil {
			t.Fatal(err)
		}
		for i := range messages {
			if err := s.SendMsg(wrapperspb.String("x")); err != nil {
				t.Fatalf("message %d: %v", i, err)
			}
			if err := s.RecvMsg(new(wrapperspb.StringValue)); err != nil {
				t.Fatalf("message %d: %v", i, err)
			}
		}
	})
	t.Run("windows of streams that have ended", func(t *testing.T) {
		p := newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) { r.respond(id, true, ":status", "200") }))
		r := newRaw(p)
		r.SetDeadline(time.Time{})
		for id := uint32(1); id < 2*messages; id += 2 {
			r.request(id, true)
			r.until("an answer", func(f http2.Frame) bool {
				if g, ok := f.(*http2.GoAwayFrame); ok {
					t.Fatalf("after %d requests: %v, %s", id/2, g.ErrCode, g.DebugData())
				}
				return f.Header().StreamID == id && f.Header().Flags.Has(http2.FlagHeadersEndStream)
			})
			r.WriteWindowUpdate(id, 1)
		}
	})
}

// More data is ready than an output buffer holds, and the client's windows are
// so large that it sends no WINDOW_UPDATE.
func TestParallelDownloadsArrive(t *testing.T) {
	var backends []string
	for range 4 {
		backends = append(backends, downloads(t, 16, 64<<10))
	}
	p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.Streams = 0 }, backends...)
	cc, err := grpc.NewClient(p.address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(16<<20), grpc.WithInitialConnWindowSize(256<<20))
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var work sync.WaitGroup
	for range 50 {
		work.Go(func() {
			if n, err := download(ctx, cc); n != 1<<20 || err != nil {
				t.Errorf("%d bytes, then %v", n, err)
			}
		})
	}
	work.Wait()
}

// downloads starts a gRPC server that responds with a number of messages of
// size bytes.
func downloads(t testing.TB, messages, size int) string {
	l := listen(t)
	s := grpc.NewServer()
	s.RegisterService(&grpc.ServiceDesc{ServiceName: "test.Echo", HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{{StreamName: "Down", ServerStreams: true, Handler: func(
			_ any, ss grpc.ServerStream,
		) error {
			if err := ss.RecvMsg(new(wrapperspb.StringValue)); err != nil {
				return err
			}
			for range messages {
				if err := ss.SendMsg(wrapperspb.Bytes(make([]byte, size))); err != nil {
					return err
				}
			}
			return nil
		}}}}, nil)
	go s.Serve(l)
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

// download returns the bytes received before the end of the stream or an error.
func download(ctx context.Context, cc *grpc.ClientConn) (n int, err error) {
	s, err := cc.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/test.Echo/Down")
	if err != nil {
		return 0, err
	}
	if err := s.SendMsg(wrapperspb.String("x")); err != nil {
		return 0, err
	}
	s.CloseSend()
	for {
		var part wrapperspb.BytesValue
		if err := s.RecvMsg(&part); err == io.EOF {
			return n, nil
		} else if err != nil {
			return n, err
		}
		n += len(part.Value)
	}
}
