package http2

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// Another stream is open on the same connection.
func TestLargeFieldsEndTheirStreamAlone(t *testing.T) {
	large := strings.Repeat("~", 100<<10) // HPACK cannot compress it.
	t.Run("of a backend", func(t *testing.T) {
		first := uint32(0)
		open := make(chan struct{})
		p := newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) {
			if first == 0 {
				first = id
				close(open)
				return
			}
			r.head(id, ":status", "200", "content-type", "application/grpc", "grpc-status", "3", "grpc-message",
				strings.Repeat(large, 15))
			r.respond(first, true, ":status", "200", "after", "it")
		}))
		r := newRaw(p)
		r.request(1, true)
		// Streams are unordered: one that waits for the connection may be
		// overtaken.
		select {
		case <-open:
		case <-time.After(time.Minute):
			t.Fatal("the first request does not reach the backend")
		}
		r.request(3, true, "content-type", "application/grpc")
		got := map[uint32]string{}
		r.until("two answers", func(f http2.Frame) bool {
			if h, ok := f.(*http2.MetaHeadersFrame); ok {
				for _, x := range h.RegularFields() {
					if x.Name == "grpc-status" || x.Name == "after" {
						got[h.StreamID] = x.Value
					}
				}
			}
			return len(got) == 2
		})
		if got[1] != "it" || got[3] != "13" {
			t.Errorf("%v", got)
		}
	})
	t.Run("of a client", func(t *testing.T) {
		p := newProxy(t, nil, webServer(t, func(http.ResponseWriter, *http.Request) {}))
		r := newRaw(p)
		r.head(1, ":method", "GET", ":scheme", "http", ":path", "/", ":authority", "x", "large", large)
		r.request(3, true)
		got := map[uint32]string{}
		r.until("two answers", func(f http2.Frame) bool {
			if h, ok := f.(*http2.MetaHeadersFrame); ok {
				got[h.StreamID] = h.PseudoValue("status")
			}
			return len(got) == 2
		})
		if got[1] != "431" || got[3] != "200" {
			t.Errorf("%v", got)
		}
	})
}

// head sends a header block in as many frames as it needs.
func (r *raw) head(id uint32, fields ...string) {
	r.buf.Reset()
	for i := 0; i < len(fields); i += 2 {
		r.enc.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]})
	}
	part := r.buf.Next(maxFrame)
	r.WriteHeaders(http2.HeadersFrameParam{
		StreamID: id, BlockFragment: part, EndStream: true, EndHeaders: r.buf.Len() == 0,
	})
	for r.buf.Len() > 0 {
		part = r.buf.Next(maxFrame)
		r.WriteContinuation(id, r.buf.Len() == 0, part)
	}
}

// Canceling streams after their first message is not a reset flood.
func TestClientsMayCancel(t *testing.T) {
	const resets = 10
	p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.Resets = resets }, echoServer(t, nil))
	cc := p.dial()
	talk := func(ctx context.Context) grpc.ClientStream {
		s, err := cc.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/test.Echo/Talk")
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	echo := func(s grpc.ClientStream) {
		t.Helper()
		if err := s.SendMsg(wrapperspb.String("x")); err != nil {
			t.Fatal(err)
		}
		if err := s.RecvMsg(new(wrapperspb.StringValue)); err != nil {
			t.Fatal(err)
		}
	}
	long := talk(t.Context())
	echo(long)
	for range 5 * resets {
		ctx, cancel := context.WithCancel(t.Context())
		echo(talk(ctx))
		cancel()
		echo(long)
	}
}

// The client keeps sending until it sees a stream's reset, and many streams may
// be reset by then.
func TestAnswersMayComeBeforeUploadsEnd(t *testing.T) {
	const uploads = 200
	p := newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) { r.respond(id, true, ":status", "429") }))
	r := newRaw(p)
	for id := uint32(1); id < 2*uploads; id += 2 {
		r.request(id, false)
	}
	left := uploads
	r.until("all resets", func(f http2.Frame) bool {
		if _, ok := f.(*http2.RSTStreamFrame); ok {
			left--
		}
		return left == 0
	})
	for id := uint32(1); id < 2*uploads; id += 2 {
		r.WriteData(id, false, []byte("more"))
	}
	r.request(2*uploads+1, true)
	r.until("another answer", func(f http2.Frame) bool {
		if g, ok := f.(*http2.GoAwayFrame); ok {
			t.Fatalf("%v, %s", g.ErrCode, g.DebugData())
		}
		return f.Header().StreamID == 2*uploads+1
	})
}
