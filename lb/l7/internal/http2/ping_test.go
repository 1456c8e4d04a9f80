package http2

import (
	"bytes"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
)

// writes is a connection that reports the contents of each write.
type writes struct {
	net.Conn
	each chan []byte
}

func (w *writes) Write(p []byte) (int, error) {
	w.each <- bytes.Clone(p)
	return len(p), nil
}

// gRPC clients send a PING with each message, and a separate ack would wake
// them twice.
func TestAnswersTakePingsWithThem(t *testing.T) {
	p := newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) { r.respond(id, true, ":status", "200") }))
	far, near := net.Pipe()
	w := &writes{near, make(chan []byte, 1000)}
	done := make(chan struct{})
	go func() {
		defer close(done)
		Serve(t.Context(), p.env, &exchange.Client{Conn: w, Port: p.table.Ports()[0]})
	}()
	defer func() {
		far.Close()
		<-done
	}()
	far.Write([]byte(Preface))
	http2.NewFramer(far, nil).WriteSettings()
	// The sweeper may flush the ack before a slow backend's response, and the
	// two may also share a write by chance.
	together := 0
	for id := uint32(1); id < 10_000; id += 2 {
		var out bytes.Buffer
		r := &raw{Framer: http2.NewFramer(&out, nil)}
		r.enc = hpack.NewEncoder(&r.buf)
		r.request(id, true)
		r.WritePing(false, [8]byte{1})
		far.Write(out.Bytes())
		had := 0
		for answered, ponged := false, false; !answered || !ponged; {
			had = 0
			for f := http2.NewFramer(nil, bytes.NewReader(<-w.each)); ; {
				x, err := f.ReadFrame()
				if err != nil {
					break
				}
				if x.Header().Type == http2.FramePing {
					ponged = true
					had++
				} else if x.Header().StreamID == id {
					answered = true
					had++
				}
			}
		}
		together++
		if had < 2 {
			together = 0
		} else if together == 20 {
			return
		}
	}
	t.Error("answers and those of their PINGs are written one by one")
}

// A PING is acknowledged whether or not a message accompanies it.
func TestPingsAreAnsweredWithoutAnAnswer(t *testing.T) {
	p := newProxy(t, nil, scriptedBackend(t, func(*raw, uint32) {}))
	r := newRaw(p)
	r.SetDeadline(time.Now().Add(time.Minute))
	var out bytes.Buffer
	both := &raw{Framer: http2.NewFramer(&out, nil)}
	both.enc = hpack.NewEncoder(&both.buf)
	both.request(1, true)
	both.WritePing(false, [8]byte{1})
	r.Write(out.Bytes())
	for i := byte(1); i < 3; i++ {
		r.until("a PING's answer", func(f http2.Frame) bool {
			x, ok := f.(*http2.PingFrame)
			return ok && x.IsAck() && x.Data[0] == i
		})
		r.WritePing(false, [8]byte{i + 1})
	}
}
