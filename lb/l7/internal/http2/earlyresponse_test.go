package http2

import (
	"testing"

	"golang.org/x/net/http2"
)

// curl ends its body as soon as it sees a rejection, and still reads the response.
func TestAnEarlyAnswerArrivesWhole(t *testing.T) {
	ended := make(chan struct{})
	p := newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) {
		r.respond(id, false, ":status", "413")
		<-ended
		r.WriteData(id, true, []byte("too large"))
	}))
	r := newRaw(p)
	r.request(1, false, "content-length", "100")
	r.until("the answer's head", func(x http2.Frame) bool { _, ok := x.(*http2.MetaHeadersFrame); return ok })
	r.WriteData(1, true, []byte("a part"))
	r.WritePing(false, [8]byte{})
	noReset := func(x http2.Frame) {
		if reset, ok := x.(*http2.RSTStreamFrame); ok {
			t.Fatalf("the client is told %v", reset.ErrCode)
		}
	}
	r.until("the end of what it has sent", func(x http2.Frame) bool {
		noReset(x)
		ping, ok := x.(*http2.PingFrame)
		return ok && ping.IsAck()
	})
	close(ended)
	r.until("the answer's end", func(x http2.Frame) bool {
		noReset(x)
		data, ok := x.(*http2.DataFrame)
		return ok && data.StreamEnded() && string(data.Data()) == "too large"
	})
}
