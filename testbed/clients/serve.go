package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"causeway/internal/dev/testenv/port"

	"golang.org/x/net/websocket"
	"golang.org/x/sys/unix"
)

// serve is a server program. It prints its addresses, and shuts down gracefully at
// EOF on stdin.
func serve(kind string, words []string) error {
	switch kind {
	case "go":
		return serveHTTP(words)
	case "grpc-go":
		return serveGRPC(words)
	case "none": // holds an address at which nobody listens
		address, release, err := port.Hold()
		if err != nil {
			return err
		}
		defer release()
		printJSON(event{Listening: []string{address}})
		<-inputEnded()
		return nil
	case "odd":
		return serveOdd(words[0])
	case "nginx", "nginx-h2":
		return serveNginx(kind == "nginx-h2")
	}
	return fmt.Errorf("there is no such server")
}

// web is a server of net/http that can be replaced while it serves.
type web struct {
	address string
	quiet   bool // high volume: requests are not reported
	busy    sync.WaitGroup
	mu      sync.Mutex
	current *http.Server
}

// serveHTTP serves HTTP/1 and HTTP/2, on as many addresses as wanted ("backends=3").
func serveHTTP(words []string) error {
	like := web{address: "127.0.0.1:0"}
	backends := 1
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		switch name {
		case "backends":
			backends, _ = strconv.Atoi(value) // the table has valid numbers
		case "quiet":
			like.quiet = true
		}
	}
	var addresses []string
	var all []*web
	for range backends {
		w := &web{address: like.address, quiet: like.quiet}
		if err := w.begin(); err != nil {
			return err
		}
		addresses = append(addresses, w.address)
		all = append(all, w)
	}
	printJSON(event{Listening: addresses})
	<-inputEnded()
	for _, w := range all {
		w.busy.Wait()
		_ = w.current.Close() // the clients have finished
	}
	return nil
}

// begin starts serving. Any previous server shuts down gracefully.
func (w *web) begin() error {
	shared := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		return errors.Join(c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) }), err)
	}}
	l, err := shared.Listen(background, "tcp", w.address)
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.address = l.Addr().String()
	old := w.current
	w.current = &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(to http.ResponseWriter, r *http.Request) {
		w.busy.Add(1)
		defer w.busy.Done()
		if r.URL.Path == "/drain" {
			_ = w.begin() // the next request fails if there is no new server
		}
		if w.quiet {
			respond(to, r)
			return
		}
		observe(to, r)
	})}
	w.current.Protocols.SetHTTP1(true)
	w.current.Protocols.SetUnencryptedHTTP2(true)
	go w.current.Serve(l)
	if old != nil {
		draining := make(chan struct{})
		old.RegisterOnShutdown(func() { close(draining) })
		go old.Shutdown(background)
		<-draining
	}
	return nil
}

// observe handles a request and reports it to the harness.
func observe(w http.ResponseWriter, r *http.Request) {
	what := r.Method + " " + r.RequestURI + " " + r.Proto
	printJSON(event{Begun: what})
	body := newMeasure()
	r.Body = struct {
		io.Reader
		io.Closer
	}{io.TeeReader(r.Body, body), r.Body}
	peer, _, _ := net.SplitHostPort(r.RemoteAddr)
	e := event{Request: what, Fields: [][2]string{{"Host", r.Host}}, Peer: peer, End: "answered"}
	defer func() {
		failed := recover()
		e.Body = body.String()
		for name, values := range r.Header {
			e.Fields = append(e.Fields, [2]string{name, strings.Join(values, " | ")})
		}
		for name, values := range r.Trailer {
			e.Trailers = append(e.Trailers, [2]string{name, strings.Join(values, " | ")})
		}
		printJSON(e)
		if failed != nil {
			panic(failed) // http.ErrAbortHandler
		}
	}()
	if !respond(w, r) {
		e.End = "client left"
	}
}

// respond acts as the path specifies. It returns false if the client disconnects first.
func respond(w http.ResponseWriter, r *http.Request) bool {
	words := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	number := func(i int) int {
		if i >= len(words) {
			return 0
		}
		n, _ := strconv.Atoi(words[i]) // the table has valid numbers
		return n
	}
	flush := http.NewResponseController(w).Flush
	switch words[0] {
	case "take": // reads the whole body and confirms it
		_, err := io.Copy(io.Discard, r.Body)
		if err != nil {
			return false
		}
		io.WriteString(w, "taken")
	case "give":
		w.Header().Set("Content-Length", strconv.Itoa(number(1)))
		_, err := w.Write(content(number(1)))
		return err == nil
	case "stream": // sends no Content-Length
		flush()
		for rest := number(1); rest > 0; rest -= 1600 {
			if _, err := w.Write(content(min(rest, 1600))); err != nil {
				return false
			}
		}
	case "echo":
		http.NewResponseController(w).EnableFullDuplex()
		_, err := io.Copy(w, r.Body)
		return err == nil
	case "early": // responds during the upload
		w.WriteHeader(number(1))
		io.WriteString(w, "no")
	case "slow":
		return wait(r.Context(), number(1))
	case "events":
		w.Header().Set("Content-Type", "text/event-stream")
		for range number(1) {
			io.WriteString(w, "data: news\n\n")
			flush()
			if !wait(r.Context(), number(2)) {
				return false
			}
		}
	case "trailers":
		w.Header().Set("Trailer", "X-Sum")
		io.WriteString(w, "body")
		w.Header().Set("X-Sum", "1")
		w.Header().Set(http.TrailerPrefix+"X-More", "2")
	case "hints":
		w.Header().Set("Link", "</a.css>; rel=preload")
		w.WriteHeader(http.StatusEarlyHints)
		io.WriteString(w, "hinted")
	case "ws":
		websocket.Handler(func(c *websocket.Conn) { _, _ = io.Copy(c, c) }).ServeHTTP(w, r) // until the client closes
	case "cut":
		panic(http.ErrAbortHandler)
	case "half":
		w.Header().Set("Content-Length", "2000")
		w.Write(content(1000))
		flush()
		panic(http.ErrAbortHandler)
	default:
		if words[0] == "status" {
			w.WriteHeader(number(1))
		}
	}
	return true
}

// wait sleeps for some milliseconds, or until the client disconnects.
func wait(ctx context.Context, ms int) bool {
	select {
	case <-time.After(time.Duration(ms) * time.Millisecond):
		return true
	case <-ctx.Done():
		return false
	}
}
