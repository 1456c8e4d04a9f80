package http1

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"testing"
)

// Responses of any size follow each other on one connection, across all buffer
// boundaries.
func TestAnswersOfAllSizes(t *testing.T) {
	data := make([]byte, 300<<10)
	rand.NewChaCha8([32]byte{}).Read(data)
	p := start(t, nil, web(t, func(w http.ResponseWriter, r *http.Request) {
		var head, body int
		fmt.Sscanf(r.URL.Path, "/%d/%d", &head, &body)
		w.Header().Set("Filler", strings.Repeat("x", head))
		w.Header().Set("Content-Length", strconv.Itoa(body))
		w.Write(data[:body])
	}))
	c := client(t)
	ask := func(head, body int) {
		response, err := c.Get(p.url(fmt.Sprintf("/%d/%d", head, body)))
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		got, err := io.ReadAll(response.Body)
		if filler := response.Header.Get("Filler"); err != nil || len(filler) != head ||
			!bytes.Equal(got, data[:body]) {
			t.Errorf("a field of %d bytes and a body of %d: got %d and %d, %v", head, body, len(filler), len(got), err)
		}
	}
	for _, head := range []int{0, responseBuffer / 2, 3 * responseBuffer} {
		for _, body := range []int{
			0, 13, responseBuffer, bodyBuffer, responseBuffer + bodyBuffer - headroom - 100,
			responseBuffer + bodyBuffer, len(data),
		} {
			ask(0, 64<<10)
			ask(head, body)
		}
	}
}

// The client's head replaces the backend's in the buffer, unless it has grown too much.
func TestHeadIsJoinedWithTheBody(t *testing.T) {
	const head, body = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n", "body"
	const want = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbody"
	for _, room := range []int{0, len(want) - len(head+body) - 1, len(want) - len(head+body), headroom} {
		x := &transfer{c: &conn{closing: true}, resp: response{buf: takeResponseBuffer()}}
		x.resp.buf.r = room
		x.resp.buf.w = room
		x.resp.buf = x.resp.buf.addString(head + body)
		if p := x.resp.parseResponse(x.resp.buf.bytes()[:len(head)], 10); p != nil {
			t.Fatal(p)
		}
		if got := x.withHead(x.resp.buf.bytes()[len(head):]); string(got) != want {
			t.Errorf("with %d bytes of room, the client gets %q", room, got)
		}
	}
}
