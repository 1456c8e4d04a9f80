package http2

import (
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"causeway/lb/l7/exchange"
)

// noDeadlineConn has no deadlines, which a test on a busy machine could miss.
type noDeadlineConn struct{ net.Conn }

func (noDeadlineConn) SetReadDeadline(time.Time) error { return nil }

// A client gets the GOAWAY even if an earlier write to it is in progress.
func TestGoAwayFollowsWhatIsBeingWritten(t *testing.T) {
	near, far := net.Pipe()
	p := newProxy(t, nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		Serve(t.Context(), p.env, &exchange.Client{Conn: noDeadlineConn{far}, Port: p.table.Ports()[0]})
	}()
	defer func() { near.Close(); <-done }()
	r := &raw{Conn: near, Framer: http2.NewFramer(near, near), t: t}
	io.WriteString(near, Preface)
	r.WriteSettings()
	r.WriteRawFrame(http2.FramePing, 0, 0, []byte("short"))
	// A pipe is unbuffered, so once this is read, the proxy has handled the error.
	r.WritePing(false, [8]byte{})
	r.until("GOAWAY FRAME_SIZE_ERROR", func(f http2.Frame) bool {
		g, ok := f.(*http2.GoAwayFrame)
		return ok && g.ErrCode == http2.ErrCodeFrameSize
	})
}
