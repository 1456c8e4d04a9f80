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

// Answers of any size follow each other on one connection, wherever the buffers end.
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
		answer, err := c.Get(p.url(fmt.Sprintf("/%d/%d", head, body)))
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		got, err := io.ReadAll(answer.Body)
		if filler := answer.Header.Get("Filler"); err != nil || len(filler) != head || !bytes.Equal(got, data[:body]) {
			t.Errorf("a field of %d bytes and a body of %d: got %d and %d, %v", head, body, len(filler), len(got), err)
		}
	}
	for _, head := range []int{0, answerBuffer / 2, 3 * answerBuffer} {
		for _, body := range []int{0, 13, answerBuffer, bodyBuffer, answerBuffer + bodyBuffer - headroom - 100, answerBuffer + bodyBuffer, len(data)} {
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
		x := &transfer{c: &conn{closing: true}, ans: response{buf: takeResponseBuffer()}}
		x.ans.buf.r, x.ans.buf.w = room, room
		x.ans.buf = x.ans.buf.addString(head + body)
		if p := x.ans.parseAnswer(x.ans.buf.bytes()[:len(head)], 10); p != nil {
			t.Fatal(p)
		}
		if got := x.withHead(x.ans.buf.bytes()[len(head):]); string(got) != want {
			t.Errorf("with %d bytes of room, the client gets %q", room, got)
		}
	}
}
