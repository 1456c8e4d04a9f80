package http1

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// Unusual but unambiguous requests are accepted and normalized.
func TestTakenRequests(t *testing.T) {
	lines := make(chan string, 1)
	p := start(t, nil, listen(t, func(c net.Conn) {
		for r := bufio.NewReader(c); ; {
			line, err := r.ReadString('\n')
			if err != nil {
				return
			}
			var known []string
			for field := line; field != "\r\n"; {
				if field, err = r.ReadString('\n'); err != nil {
					return
				}
				if strings.HasPrefix(field, "Host:") || strings.HasPrefix(field, "Upgrade:") {
					known = append(known, strings.TrimSpace(field))
				}
			}
			lines <- strings.TrimSpace(line) + "|" + strings.Join(known, "|")
			io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
		}
	}))
	for _, test := range []struct{ name, request, want string }{
		{"UTF-8 in the query", "GET /search?q=ä HTTP/1.1\r\nHost: a\r\n\r\n", "GET /search?q=ä HTTP/1.1|Host: a"},
		{"Latin-1 in the path", "GET /\xe4 HTTP/1.1\r\nHost: a\r\n\r\n", "GET /\xe4 HTTP/1.1|Host: a"},
		{"absolute with https", "GET HTTPS://b/c HTTP/1.1\r\nHost: a\r\n\r\n", "GET HTTPS://b/c HTTP/1.1|Host: b"},
		{"absolute without a path", "GET http://b:80?c=/d HTTP/1.1\r\nHost: a\r\n\r\n", "GET http://b:80?c=/d HTTP/1.1|Host: b:80"},
		{"HTTP/1.0 without Host", "GET /h HTTP/1.0\r\n\r\n", "GET /h HTTP/1.0|"},
		{"two Upgrades", "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: b\r\nUpgrade: c/1\r\n\r\n", "GET / HTTP/1.1|Host: a|Upgrade: b, c/1"},
		{"h2c among two", "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: b\r\nUpgrade: h2c\r\n\r\n", "GET / HTTP/1.1|Host: a"},
	} {
		responses, _ := p.raw(t, test.request)
		if fmt.Sprint(responses) != "[200 ]" {
			t.Errorf("%s: %q", test.name, responses)
			continue
		}
		if got := <-lines; got != test.want {
			t.Errorf("%s: the backend gets %q instead of %q", test.name, got, test.want)
		}
	}
}

// Responses that HTTP requires a proxy to accept are accepted and normalized.
func TestTakenAnswers(t *testing.T) {
	const ok = "HTTP/1.1 200 OK\r\n"
	for _, test := range []struct{ name, answer, want string }{
		{"blanks before a colon", ok + "A \t : b\r\nContent-Length : 1\r\n\r\nx", ok +
			"A: b\r\nContent-Length: 1\r\n\r\nx"},
		{"a blank before the colon of chunks", ok + "Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n", ok +
			"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"},
		{"a blank in a name", ok + "A b: c\r\nContent-Length: 1\r\n\r\nx", ok + "A b: c\r\nContent-Length: 1\r\n\r\nx"},
		{"a folded field", ok + "A: b\r\n \t c\r\nContent-Length: 1\r\n\r\nx", ok +
			"A: b c\r\nContent-Length: 1\r\n\r\nx"},
		{"LF alone", "HTTP/1.1 200 OK\nContent-Length: 2\n\n\nx", ok + "Content-Length: 2\r\n\r\n\nx"},
		{"LF alone at times", "HTTP/1.1 200 OK\r\nContent-Length: 1\n\r\nx", ok + "Content-Length: 1\r\n\r\nx"},
		{"a length and chunks", ok + "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
			ok + "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"},
		{"a long head", ok + "A: " + strings.Repeat("x", 1<<19) + "\r\nContent-Length: 1\r\n\r\nx", ok + "A: " + strings.Repeat("x", 1<<19) + "\r\nContent-Length: 1\r\n\r\nx"},
		{"two Upgrades", ok + "Upgrade: h2\r\nUpgrade: h2c\r\nContent-Length: 1\r\n\r\nx", ok +
			"Content-Length: 1\r\n\r\nx"},
		{"chunks in HTTP/1.0", "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n", ok +
			"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"},
		{"twice the same length", ok + "Content-Length: 1\r\nContent-Length: 1\r\n\r\nx", ok +
			"Content-Length: 1\r\n\r\nx"},
		{"blanks behind chunks' sizes",
			ok + "Transfer-Encoding: chunked\r\n\r\n2 ;a=b\r\nxy\r\n1  \r\nz\r\n0\t\r\n\r\n",
			ok + "Transfer-Encoding: chunked\r\n\r\n2;a=b\r\nxy\r\n1\r\nz\r\n0\r\n\r\n"},
	} {
		for _, inPieces := range []bool{false, true} {
			p := start(t, nil, listen(t, func(c net.Conn) {
				if _, err := http.ReadRequest(bufio.NewReader(c)); err != nil {
					return
				}
				if !inPieces {
					io.WriteString(c, test.answer)
					return
				}
				for piece := range slices.Chunk([]byte(test.answer), 1+len(test.answer)/1000) {
					c.Write(piece)
				}
			}))
			c := p.dial(t)
			io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
			got, err := io.ReadAll(c)
			if got := strings.Replace(string(got), "Connection: close\r\n", "", 1); got != test.want || err != nil {
				t.Errorf("%s, in pieces %v: %.200q, %v instead of %.200q", test.name, inPieces, got, err, test.want)
			}
		}
	}
}
