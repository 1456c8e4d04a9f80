package http2

import (
	"context"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

func openStream(t *testing.T, ctx context.Context, cc *grpc.ClientConn) grpc.ClientStream {
	t.Helper()
	s, err := cc.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/test.Echo/Talk")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func mustEcho(t *testing.T, s grpc.ClientStream) {
	t.Helper()
	s.SendMsg(wrapperspb.String("x")) // RecvMsg returns the error.
	if err := s.RecvMsg(new(wrapperspb.StringValue)); err != nil {
		t.Fatal(err)
	}
}

func TestOpenStreamsDoNotBlockChannel(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cc := newProxy(t, nil, echoServer(t, func(_ context.Context, v string) (string, error) { return v, nil })).dial()
	var streams []grpc.ClientStream
	for range 5000 {
		streams = append(streams, openStream(t, ctx, cc))
	}
	for _, s := range streams {
		mustEcho(t, s)
	}
	if _, err := callUnary(cc, ctx, "x"); err != nil {
		t.Error(err)
	}
}

func TestCancellationsSpareOtherStreams(t *testing.T) {
	for name, test := range map[string]struct{ batches, resets int }{
		"within the limit": {10, exchange.DefaultLimits().Resets},
		"beyond the limit": {15, 1},
	} {
		t.Run(name, func(t *testing.T) {
			cc := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.Resets = test.resets },
				echoServer(t, nil)).dial()
			watch := openStream(t, t.Context(), cc)
			for range test.batches {
				ctx, cancel := context.WithCancel(t.Context())
				for range 100 {
					openStream(t, ctx, cc)
				}
				mustEcho(t, watch)
				cancel()
			}
			mustEcho(t, watch)
			mustEcho(t, openStream(t, t.Context(), cc))
		})
	}
}

// gRPC's C core may reset a stream whose HEADERS it never sends, even ahead of
// the HEADERS of an earlier stream.
func TestResetOfUnsentCallSparesChannel(t *testing.T) {
	r := newRaw(newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) { r.respond(id, true, ":status", "200") })))
	r.request(1, true, "content-type", "application/grpc")
	r.WriteRSTStream(5, http2.ErrCodeCancel)
	r.request(3, true, "content-type", "application/grpc")
	r.until("the response to the next call", func(f http2.Frame) bool {
		return f.Header().Type == http2.FrameHeaders && f.Header().StreamID == 3
	})
}

func TestOpenStreamDoesNotExcuseRapidReset(t *testing.T) {
	p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.Resets = 1 },
		scriptedBackend(t, func(*raw, uint32) {}))
	r := newRaw(p)
	r.request(1, true)
	go func() {
		for id := uint32(3); ; id += 2 {
			r.request(id, true)
			if r.WriteRSTStream(id, http2.ErrCodeCancel) != nil {
				return
			}
		}
	}()
	r.expectEnhanceYourCalm()
	if n := len(p.records(1)); n > 2*streamStep {
		t.Errorf("%d requests were forwarded", n)
	}
}

// Streams that were cheap when they were admitted are limited once they are not.
func TestConnectionMemoryIsBounded(t *testing.T) {
	testenv.Default(t)
	p := newProxy(t, func(_ *lb.L7Options, l *exchange.Limits) { l.UpstreamGreeting = time.Minute },
		listen(t).Addr().String())
	r := newRaw(p)
	const streams = 5 * streamStep
	open := uint32(0)
	r.until("a higher stream limit", func(f http2.Frame) bool {
		if s, ok := f.(*http2.SettingsFrame); ok && !s.IsAck() {
			r.WriteSettingsAck()
			for limit, _ := s.Value(http2.SettingMaxConcurrentStreams); open < min(limit, streams); open++ {
				r.request(2*open+1, false)
			}
		}
		return open == streams
	})
	part := []byte(strings.Repeat("x", maxFrame))
	for i := range 4 * open {
		r.WriteData(i/4*2+1, false, part)
	}
	r.until("a reset stream", func(f http2.Frame) bool {
		reset, ok := f.(*http2.RSTStreamFrame)
		return ok && reset.ErrCode == http2.ErrCodeEnhanceYourCalm
	})
}

// Requests that wait for a dial neither overflow nor blame the backend.
func TestRequestsWaitingForDial(t *testing.T) {
	p := newProxy(t, func(o *lb.L7Options, _ *exchange.Limits) {
		o.MaxPending = 2
		o.Timeout = 100 * time.Millisecond
	},
		listen(t).Addr().String(), listen(t).Addr().String())
	p.env.Dial = func(context.Context, *balance.Endpoint, state.Client) (net.Conn, error) {
		<-t.Context().Done()
		return nil, net.ErrClosed
	}
	r := newRaw(p)
	for i := range uint32(30) {
		r.request(2*i+1, true)
	}
	for _, record := range p.records(30) {
		if record.Local != "timeout" || record.Endpoint.Health().Ejected {
			t.Fatalf("%s, %+v", record.Local, record.Endpoint.Health())
		}
	}
}

func TestChannelIsNotReadyAfterLastBackend(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	p := newProxy(t, nil, echoServer(t, nil))
	cc := p.dial()
	watch := openStream(t, ctx, cc)
	mustEcho(t, watch)
	p.table.Apply([]state.Update{{TargetGone: &p.table.Ports()[0].Endpoints()[0].Target().TargetKey}})
	if !cc.WaitForStateChange(ctx, connectivity.Ready) {
		t.Fatal("the channel stays ready")
	}
	mustEcho(t, watch)
}

// A server whose listen queue is full drops SYNs for a while.
func TestOnlyBackendIsRedialed(t *testing.T) {
	p := newProxy(t, nil, echoServer(t, nil))
	dial := p.env.Dial
	dials := 0
	p.env.Dial = func(ctx context.Context, e *balance.Endpoint, pod state.Client) (net.Conn, error) {
		dials++
		if dials < 3 {
			return nil, os.ErrDeadlineExceeded
		}
		return dial(ctx, e, pod)
	}
	mustEcho(t, openStream(t, t.Context(), p.dial()))
}
