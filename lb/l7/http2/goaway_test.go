package http2

import (
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"causeway/lb/l7/exchange"
)

// timeless has no deadlines, which a test on a busy machine could miss.
type timeless struct{ net.Conn }

func (timeless) SetReadDeadline(time.Time) error { return nil }

// A client learns why it is cut also if an earlier write to it is under way.
func TestGoAwayFollowsWhatIsBeingWritten(t *testing.T) {
	near, far := net.Pipe()
	p := newProxy(t, nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		Serve(t.Context(), p.env, &exchange.Client{Conn: timeless{far}, Port: p.table.Ports()[0]})
	}()
	defer func() { near.Close(); <-done }()
	r := &raw{Conn: near, Framer: http2.NewFramer(near, near), t: t}
	io.WriteString(near, Preface)
	r.WriteSettings()
	r.WriteRawFrame(http2.FramePing, 0, 0, []byte("short"))
	// A pipe holds nothing: when this is taken, the proxy is through with the fault.
	r.WritePing(false, [8]byte{})
	r.until("GOAWAY FRAME_SIZE_ERROR", func(f http2.Frame) bool {
		g, ok := f.(*http2.GoAwayFrame)
		return ok && g.ErrCode == http2.ErrCodeFrameSize
	})
}
