package bridge_test

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"causeway/lb"
)

// bareEcho starts a backend that echoes a complete body, and never sends 100
// Continue. Over HTTP/2 it first refuses some streams.
func bareEcho(t *testing.T, h2 bool, refusals int) string {
	l := listen(t)
	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		if h2 {
			go echoFrames(conn, refusals)
			<-t.Context().Done()
		} else if r, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
			body, _ := io.ReadAll(r.Body)
			io.WriteString(conn, "HTTP/1.0 200 OK\r\n\r\n"+string(body))
		}
	}()
	return l.Addr().String()
}

func echoFrames(conn net.Conn, refusals int) {
	io.CopyN(io.Discard, conn, int64(len(http2.ClientPreface)))
	framer := http2.NewFramer(conn, conn)
	framer.WriteSettings()
	var body bytes.Buffer
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			return
		}
		data, ok := frame.(*http2.DataFrame)
		if !ok {
			continue
		}
		body.Write(data.Data())
		if !data.StreamEnded() {
			continue
		}
		refusals--
		if refusals >= 0 {
			framer.WriteRSTStream(data.StreamID, http2.ErrCodeRefusedStream)
		} else {
			status200 := []byte{0x88}
			framer.WriteHeaders(http2.HeadersFrameParam{StreamID: data.StreamID, BlockFragment: status200, EndHeaders: true})
			framer.WriteData(data.StreamID, true, body.Bytes())
		}
		body.Reset()
	}
}

func TestContinueWithBackendThatIgnoresExpect(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, nil, bareEcho(t, !http2, 0))
		c := p.client(http2)
		c.Transport.(*http.Transport).ExpectContinueTimeout = time.Hour
		if resp, got := p.do(c, "POST", "/", strings.NewReader("body"), "Expect", "100-continue"); got != "body" {
			t.Errorf("%s %q", resp.Status, got)
		}
	})
}

// pause is an empty part of a body that takes some time.
type pause time.Duration

func (p pause) Read([]byte) (int, error) {
	time.Sleep(time.Duration(p))
	return 0, io.EOF
}

func slowBody(d time.Duration) io.Reader {
	return io.MultiReader(strings.NewReader("bo"), pause(d), strings.NewReader("dy"))
}

func TestRefusedUploadIsRetried(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, bareEcho(t, true, 1))
	if resp, got := p.do(p.client(false), "POST", "/", slowBody(100*time.Millisecond)); got != "body" {
		t.Errorf("%s %q", resp.Status, got)
	}
}

func TestTryTimeoutStartsAfterTheUpload(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		t.Parallel()
		p := start(t, app, func(s *setup) { s.options.TryTimeout = time.Second }, bareEcho(t, !http2, 0))
		if resp, got := p.do(p.client(http2), "POST", "/", slowBody(1500*time.Millisecond)); got != "body" {
			t.Errorf("%s %q", resp.Status, got)
		}
	})
}
