package http2

import (
	"bytes"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"causeway/lb/l7/exchange"
)

func FuzzHeaderValues(f *testing.F) {
	for _, value := range []string{"5S", "99999999H", "5s", "100", "a=b; id=c"} {
		f.Add(value)
	}
	timeout := regexp.MustCompile(`^\d{1,8}[HMSmun]$`)
	f.Fuzz(func(t *testing.T, value string) {
		if d := parseTimeout(value); d < 0 || (d > 0 && !timeout.MatchString(value)) {
			t.Errorf("the grpc-timeout %q is %s", value, d)
		}
		if d, _ := exchange.Pushback([]string{value}, time.Time{}); d < 0 || d > time.Minute {
			t.Errorf("the pushback %q is %s", value, d)
		}
		if id, ok := cookieValue(value, "id"); ok && (!strings.Contains(value, "id="+id) || strings.Contains(id, ";")) {
			t.Errorf("the cookie in %q is %q", value, id)
		}
	})
}

// FuzzBackend checks that a client's stream ends in valid frames, whatever a
// backend responds before it closes.
func FuzzBackend(f *testing.F) {
	var b bytes.Buffer
	fr := http2.NewFramer(&b, nil)
	fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{0x88, 0x5c, 1, '5'}, EndHeaders: true})
	fr.WriteDataPadded(1, false, []byte("hello"), []byte{0})
	fr.WriteWindowUpdate(1, 7)
	fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{0, 1, 'a', 1, 'b'}, EndHeaders: true, EndStream: true})
	fr.WriteGoAway(1, http2.ErrCodeNo, nil)
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, frames []byte) {
		frames = bytes.Clone(frames) // The backend may outlive this call.
		client := newRaw(newProxy(t, nil, scriptedBackend(t, func(r *raw, _ uint32) {
			r.Conn.Write(frames)
			r.Conn.(*net.TCPConn).SetLinger(0) // TIME_WAIT would exhaust the ports.
			r.Conn.Close()
		})))
		client.Conn.(*net.TCPConn).SetLinger(0)
		client.request(1, true)
		client.until("the end of the stream", func(frame http2.Frame) bool {
			h := frame.Header()
			return h.StreamID == 1 && (h.Type == http2.FrameRSTStream || h.Flags.Has(http2.FlagDataEndStream))
		})
	})
}
