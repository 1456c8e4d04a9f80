package http2

import (
	"context"
	"testing"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/lb/l7/state"
)

// dyingBackend starts a gRPC server that sends each caller one message and part
// of the next, and breaks its connection when die is closed.
func dyingBackend(t testing.TB, part int, die chan struct{}) string {
	return scriptedBackend(t, func(r *raw, id uint32) {
		r.respond(id, false, ":status", "200", "content-type", "application/grpc")
		r.WriteData(id, false, []byte("\x00\x00\x00\x00\x03\x0a\x01x"))
		r.WriteData(id, false, append([]byte("\x00\x00\x01\x00\x00"), make([]byte, 1<<16)...)[:part])
		go func() {
			<-die
			r.Close()
		}()
	})
}

// openAndReceive opens a stream and waits for its first message.
func openAndReceive(t testing.TB, cc *grpc.ClientConn) grpc.ClientStream {
	t.Helper()
	s, err := cc.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/test.Echo/Talk")
	if err != nil {
		t.Fatal(err)
	}
	if err := s.SendMsg(wrapperspb.String("x")); err != nil {
		t.Fatal(err)
	}
	if err := s.RecvMsg(new(wrapperspb.StringValue)); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestBackendLostInAMessageIsUnavailable(t *testing.T) {
	for name, part := range map[string]int{"between messages": 0, "in a head": 3, "in a body": 1000} {
		t.Run(name, func(t *testing.T) {
			die := make(chan struct{})
			p := newProxy(t, nil, dyingBackend(t, part, die))
			cc := p.dial()
			streams := []grpc.ClientStream{openAndReceive(t, cc), openAndReceive(t, cc)}
			close(die)
			for _, s := range streams {
				if err := s.RecvMsg(new(wrapperspb.StringValue)); status.Code(err) != codes.Unavailable {
					t.Errorf("%v", err)
				}
			}
			for _, r := range p.records(2) {
				if r.GRPC != 14 || r.Local != "connection lost" {
					t.Errorf("%d, %q", r.GRPC, r.Local)
				}
			}
		})
	}
}

// One call's backend dies in the middle of a message, and the other's is healthy.
func TestLostBackendHarmsNoOtherCall(t *testing.T) {
	die := make(chan struct{})
	p := newProxy(t, nil, dyingBackend(t, 1000, die), echoServer(t, func(_ context.Context, v string) (string, error) {
		return v, nil
	}))
	cc := p.dial()
	streams := []grpc.ClientStream{openAndReceive(t, cc), openAndReceive(t, cc)}
	close(die)
	p.records(1)
	well := 0
	for _, s := range streams {
		if s.SendMsg(wrapperspb.String("again")) == nil && s.RecvMsg(new(wrapperspb.StringValue)) == nil {
			well++
		}
	}
	if well != 1 {
		t.Errorf("%d of the 2 streams go on", well)
	}
}

// A client makes sequential calls while its connection is closed because
// another stream lost its backend.
func TestCallsGoOnWhenAConnectionEndsWithALoss(t *testing.T) {
	good := targetAt(echoServer(t, func(_ context.Context, v string) (string, error) { return v, nil }))
	good.Port = key
	for range 50 {
		die := make(chan struct{})
		bad := dyingBackend(t, 1000, die)
		p := newProxy(t, nil, bad)
		cc := p.dial()
		s := openAndReceive(t, cc)
		retired := targetAt(bad).TargetKey
		retired.Port = key
		p.table.Apply([]state.Update{{Target: good}, {TargetGone: &retired}})
		if _, err := callUnary(cc, t.Context(), "x"); err != nil {
			t.Fatal(err)
		}
		close(die)
		for lost := false; !lost; {
			p.seen.mu.Lock()
			for _, r := range p.seen.records {
				lost = lost || r.Local != ""
			}
			p.seen.mu.Unlock()
			if _, err := callUnary(cc, t.Context(), "x"); err != nil {
				t.Fatal(err)
			}
		}
		if err := s.RecvMsg(new(wrapperspb.StringValue)); err == nil {
			t.Fatal("the lost stream goes on")
		}
		if _, err := callUnary(cc, t.Context(), "x"); err != nil {
			t.Fatal(err)
		}
	}
}

// The client is not reading when its backend dies in the middle of a message.
// The buffered data must end with the last complete one.
func TestUnsentPartOfAMessageIsForgotten(t *testing.T) {
	die := make(chan struct{})
	p := newProxy(t, nil, dyingBackend(t, 40_000, die))
	r := newRaw(p, http2.Setting{ID: http2.SettingInitialWindowSize, Val: 8})
	r.request(1, true, "content-type", "application/grpc")
	got := 0
	ended := func(f http2.Frame) bool {
		if d, ok := f.(*http2.DataFrame); ok {
			got += len(d.Data())
		}
		h, ok := f.(*http2.MetaHeadersFrame)
		return ok && h.StreamEnded()
	}
	r.until("the first message", func(f http2.Frame) bool { ended(f); return got == 8 })
	close(die)
	r.until("the end", ended)
	if got != 8 {
		t.Errorf("%d bytes came", got)
	}
}
