package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"
)

var small, large = http1Answer(13), http1Answer(64 << 10)

func http1Answer(size int) []byte {
	return append(fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n", size), bytes.Repeat([]byte("x"), size)...)
}

// serveHTTP1 sends fixed responses at minimal cost, so that the proxies dominate
// the measurement.
func serveHTTP1(c net.Conn) error {
	r := bufio.NewReader(c)
	for {
		out := small
		first := true
		for {
			line, err := r.ReadSlice('\n')
			if err != nil {
				return err
			}
			if first && bytes.Contains(line, []byte("/large")) {
				out = large
			}
			first = false
			if len(line) <= 2 {
				break
			}
		}
		if _, err := c.Write(out); err != nil {
			return err
		}
	}
}

// http1 opens a connection that has one request at a time.
func (s sites) http1(target, path string) (net.Conn, session, error) {
	c, host, err := s.dial(target, "http/1.1")
	if err != nil {
		return nil, nil, err
	}
	request := http1Request(host, path)
	r := bufio.NewReaderSize(c, 32<<10)
	return c, func(until time.Time) (took []time.Duration, err error) {
		for sent := time.Now(); took == nil || sent.Before(until); sent = time.Now() {
			if err := roundTrip(c, r, request); err != nil {
				return took, err
			}
			took = append(took, time.Since(sent))
		}
		return took, nil
	}, nil
}

// drainTimeout is how long a client waits for responses after the measurement ends.
const drainTimeout = 5 * time.Second

// together runs a client's connections concurrently, and reports their latencies.
// By then *cpu is the proxy's CPU time at the start, or 0 for that of the process.
func together(what string, conns int, cpu *int64, one func() ([]time.Duration, error)) error {
	var mu sync.Mutex
	var took []time.Duration
	var failed error
	var wg sync.WaitGroup
	for range conns {
		wg.Go(func() {
			mine, err := one()
			mu.Lock()
			defer mu.Unlock()
			took = append(took, mine...)
			if err != nil {
				failed = err
			}
		})
	}
	wg.Wait()
	if failed == nil && len(took) == 0 {
		failed = fmt.Errorf("no request ended in time: give it more with -time")
	}
	if failed != nil {
		return fmt.Errorf("asking %s: %w", what, failed)
	}
	return report(took, *cpu)
}

func http1Request(host, path string) []byte {
	return fmt.Appendf(nil, "GET %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n", path, host)
}

// roundTrip sends a request and reads its response, which must be 200.
func roundTrip(w io.Writer, r *bufio.Reader, request []byte) error {
	if _, err := w.Write(request); err != nil {
		return err
	}
	size := 0
	for first := true; ; first = false {
		line, err := r.ReadString('\n')
		if err != nil {
			return err
		}
		if first && !strings.HasPrefix(line, "HTTP/1.1 200") {
			return fmt.Errorf("answered %q", line)
		}
		if len(line) <= 2 {
			break
		}
		if k, v, _ := strings.Cut(line, ":"); strings.EqualFold(k, "Content-Length") {
			if size, err = strconv.Atoi(strings.TrimSpace(v)); err != nil {
				return err
			}
		}
	}
	_, err := io.CopyN(io.Discard, r, int64(size))
	return err
}
