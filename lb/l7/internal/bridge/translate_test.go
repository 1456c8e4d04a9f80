package bridge_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strings"
	"testing"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

func TestRequestsAreTranslated(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		seen := make(chan *http.Request, 1)
		p := start(t, app, nil, serve(t, !http2, func(w http.ResponseWriter, r *http.Request) {
			w.Header()["X-Many"] = []string{"a", "b"}
			w.Header()["Content-Type"] = nil
			w.Header().Set("Keep-Alive", "timeout=5")
			body, _ := io.ReadAll(r.Body)
			w.WriteHeader(http.StatusTeapot)
			w.Write(body)
			seen <- r
		}))
		sent := strings.Repeat("0123456789", 1<<18)
		resp, got := p.do(p.client(http2), "POST", `/a%2Fb|c//d?x=1&y=%zz`, strings.NewReader(sent),
			"X-Forwarded-For", "192.0.2.1", "Cookie", "a=1; b=2", "X-Empty", "", "Keep-Alive", "timeout=3")
		if resp.StatusCode != http.StatusTeapot || got != sent || strings.Join(resp.Header["X-Many"], "+") != "a+b" {
			t.Errorf("%s with %d bytes of %d, %v", resp.Status, len(got), len(sent), resp.Header)
		}
		if _, guessed := resp.Header["Content-Type"]; guessed || resp.Header.Get("Keep-Alive") != "" {
			t.Errorf("the answer has what its backend did not say to the client: %v", resp.Header)
		}
		r := <-seen
		if r.ProtoMajor == resp.ProtoMajor {
			t.Errorf("both sides speak %s", r.Proto)
		}
		if r.Host != p.address || r.ContentLength != int64(len(sent)) || len(r.Header["X-Empty"]) != 1 ||
			r.Header.Get("Keep-Alive") != "" {
			t.Errorf("host %q, %d bytes, %v", r.Host, r.ContentLength, r.Header)
		}
		if got := r.Header.Get("X-Forwarded-For") +
			" " + r.Header.Get("X-Forwarded-Proto"); got != "192.0.2.1, 127.0.0.1 http" {
			t.Errorf("forwarded for %s", got)
		}
		if cookies := r.Header["Cookie"]; len(cookies) != 1 || cookies[0] != "a=1; b=2" {
			t.Errorf("cookies %q", cookies)
		}
		want := map[bool]exchange.Protocol{false: exchange.HTTP1, true: exchange.HTTP2}[http2]
		if rec := p.record(); rec.Protocol != want || rec.Status != 418 || rec.In != int64(len(sent)) ||
			rec.Out != rec.In || rec.Local != "" || rec.Endpoint == nil || string(rec.Method) != "POST" {
			t.Errorf("%+v", rec)
		}
	})
}

// A server may compare the path exactly as the client wrote it.
func TestTargetsArePassedOnAsTheyAre(t *testing.T) {
	seen := make(chan string, 1)
	p := start(t, lb.AppHTTP2, nil, serve(t, true, func(_ http.ResponseWriter, r *http.Request) {
		seen <- r.Method + " " + r.RequestURI + " " + r.Host
	}))
	for says, want := range map[string]string{
		`GET /a|b/%2F%2f/{c}?q="d"&e`:  `GET /a|b/%2F%2f/{c}?q="d"&e web`,
		"GET //a//b?":                  "GET //a//b? web",
		"GET http://tea.example/a?b=c": "GET /a?b=c tea.example",
		"OPTIONS *":                    "OPTIONS * web",
	} {
		_, r := p.sendRaw(says+" HTTP/1.1", "Host: web", "Connection: close", "", "")
		if line, err := r.ReadString('\n'); !strings.Contains(line, " 200 ") {
			t.Errorf("%s is answered by %q, %v", says, line, err)
			continue
		}
		if got := <-seen; got != want {
			t.Errorf("%s becomes %s, want %s", says, got, want)
		}
	}
}

func TestTrailersGoBothWays(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, nil, serve(t, !http2, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Trailer", "X-Told")
			io.Copy(w, r.Body)
			w.Header().Set("X-Told", r.Trailer.Get("X-Sum"))
			w.Header().Set(http.TrailerPrefix+"X-Untold", r.Header.Get("Te"))
		}))
		// Its length is not known.
		r, _ := http.NewRequest("POST", "http://"+p.address, io.MultiReader(strings.NewReader("body")))
		r.Trailer = http.Header{"X-Sum": {"42"}}
		r.Header.Set("Te", "trailers")
		r.Header.Set("Connection", "TE")
		if http2 {
			r.Header.Del("Connection")
		}
		resp, err := p.client(http2).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if _, announced := resp.Trailer["X-Told"]; !announced {
			t.Error("the trailer was not announced")
		}
		body, err := io.ReadAll(resp.Body)
		if string(body) != "body" || resp.Trailer.Get("X-Told") != "42" || resp.Trailer.Get("X-Untold") != "trailers" {
			t.Errorf("%q, %v, with the trailer %v", body, err, resp.Trailer)
		}
	})
}

// The backend decides whether to accept the body before the client sends it.
func TestContinue(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, serve(t, true, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/refuse" {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		w.Header().Set("Link", "</style.css>")
		w.WriteHeader(http.StatusEarlyHints)
		io.Copy(w, r.Body)
	}))
	for path, want := range map[string]string{"/refuse": "413 false false", "/take": "200 true true"} {
		continued := false
		hinted := false
		trace := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{
			Got100Continue: func() { continued = true },
			Got1xxResponse: func(status int, fields textproto.MIMEHeader) error {
				hinted = hinted || (status == http.StatusEarlyHints && fields.Get("Link") != "")
				return nil
			},
		})
		r, _ := http.NewRequestWithContext(trace, "PUT", "http://"+p.address+path, strings.NewReader("body"))
		r.Header.Set("Expect", "100-continue")
		resp, err := p.client(false).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := fmt.Sprint(resp.StatusCode, continued, hinted); got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

func TestAnswersWithoutBodies(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, nil, serve(t, !http2, func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/204":
				w.WriteHeader(http.StatusNoContent)
			case "/304":
				w.Header().Set("Etag", `"x"`)
				w.WriteHeader(http.StatusNotModified)
			case "/empty":
			default:
				w.Header().Set("Content-Length", "1000")
				w.Write(make([]byte, 1000))
			}
		}))
		c := p.client(http2)
		for _, tc := range []struct {
			method, path string
			status       int
			length       int64
		}{
			{"HEAD", "/", 200, 1000},
			{"GET", "/204", 204, 0},
			{"GET", "/304", 304, 0},
			{"GET", "/empty", 200, 0},
			{"GET", "/", 200, 1000},
		} {
			resp, _ := p.do(c, tc.method, tc.path, nil)
			if resp.StatusCode != tc.status || resp.ContentLength != tc.length {
				t.Errorf("%s %s: %s, length %d", tc.method, tc.path, resp.Status, resp.ContentLength)
			}
		}
	})
}

// Each line is echoed before the next is sent.
func TestStreamsGoBothWaysAtOnce(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, nil, serve(t, !http2, func(w http.ResponseWriter, r *http.Request) {
			out := http.NewResponseController(w)
			out.EnableFullDuplex()
			out.Flush()
			lines := bufio.NewScanner(r.Body)
			for lines.Scan() {
				fmt.Fprintln(w, strings.ToUpper(lines.Text()))
				out.Flush()
			}
		}))
		body, say := io.Pipe()
		defer say.Close()
		resp, err := p.client(http2).Post("http://"+p.address, "text/plain", body)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		lines := bufio.NewReader(resp.Body)
		for _, word := range []string{"one", "two", "three"} {
			fmt.Fprintln(say, word)
			if got, err := lines.ReadString('\n'); got != strings.ToUpper(word)+"\n" {
				t.Fatalf("%s is answered by %q, %v", word, got, err)
			}
		}
		say.Close()
		if _, err := lines.ReadByte(); err != io.EOF {
			t.Error(err)
		}
	})
}

func TestHTTP10(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, serve(t, true, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/cut" {
			io.WriteString(w, "half")
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(http.StatusEarlyHints)
		fmt.Fprintf(w, "host %s, ", r.Host)
		http.NewResponseController(w).Flush() // Its length is not known.
		io.WriteString(w, "all")
	}))
	_, r := p.sendRaw("GET / HTTP/1.0", "", "")
	all, err := io.ReadAll(r)
	if head, body, _ := bytes.Cut(all, []byte("\r\n\r\n")); err != nil ||
		!bytes.HasPrefix(head, []byte("HTTP/1.1 200 ")) ||
		bytes.Contains(head, []byte("chunked")) || string(body) != "host "+p.address+", all" {
		t.Errorf("%s, %v", all, err)
	}
	_, r = p.sendRaw("GET /cut HTTP/1.0", "", "")
	if all, err := io.ReadAll(r); err == nil {
		t.Errorf("an answer that was cut looks whole: %s", all)
	}
}

// Each rejection explains the fix.
func TestRefusals(t *testing.T) {
	asked := func(http.ResponseWriter, *http.Request) { t.Error("the backend was asked") }
	p := start(t, lb.AppHTTP1, nil, serve(t, false, asked))
	resp, _ := p.do(p.client(true), "POST", "/shop.Cart/Add", strings.NewReader("\x00\x00\x00\x00\x00"), "Content-Type",
		"application/grpc+proto", "Te", "trailers")
	if resp.StatusCode != 200 || resp.Header.Get("Grpc-Status") != "12" ||
		!strings.Contains(resp.Header.Get("Grpc-Message"), "appProtocol: grpc") {
		t.Errorf("gRPC to HTTP/1: %s %v", resp.Status, resp.Header)
	}
	if r := p.record(); r.Protocol != exchange.GRPC || r.GRPC != 12 || r.Local != "gRPC to HTTP/1" {
		t.Errorf("%+v", r)
	}

	p = start(t, lb.AppHTTP2, func(s *setup) { s.limits.HeaderFields = 20 }, serve(t, true, asked))
	resp, body := p.do(p.client(false), "GET", "/chat", nil,
		"Connection", "keep-alive, Upgrade", "Upgrade", "websocket", "Sec-WebSocket-Version", "13", "Sec-WebSocket-Key",
		"dGhlIHNhbXBsZSBub25jZQ==")
	if resp.StatusCode != http.StatusNotImplemented || !strings.Contains(body, "appProtocol: http") {
		t.Errorf("a WebSocket to HTTP/2: %s %s", resp.Status, body)
	}
	many := make([]string, 0, 60)
	for i := range 30 {
		many = append(many, fmt.Sprint("X-", i), "")
	}
	if resp, _ := p.do(p.client(false), "GET", "/", nil,
		many...); resp.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("30 fields: %s", resp.Status)
	}
	_, r := p.sendRaw("CONNECT db:5432 HTTP/1.1", "Host: db:5432", "", "")
	if line, _ := r.ReadString('\n'); !strings.Contains(line, " 405 ") {
		t.Errorf("CONNECT: %s", line)
	}
}

// Java's client and curl --http2 offer an upgrade to h2c with each first request.
func TestOffersOfHTTP2AreNotTaken(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, serve(t, true, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Get("Upgrade")+r.Header.Get("Http2-Settings"))
	}))
	resp, body := p.do(p.client(false), "GET", "/", nil, "Connection", "Upgrade, HTTP2-Settings",
		"Upgrade", "h2c", "HTTP2-Settings", "AAMAAABkAAQBAAAAAAIAAAAA")
	if resp.StatusCode != 200 || body != "" {
		t.Errorf("%s, the backend was told %q", resp.Status, body)
	}
}
