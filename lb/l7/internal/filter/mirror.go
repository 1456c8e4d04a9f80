package filter

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"
)

// A slow mirror must not slow the request, so a copy is held in memory, and
// dropped beyond these limits.
const (
	maxMirrorBody   = 1 << 20
	maxMirrorMemory = 32 << 20
	// mirrorOverhead is charged for a copy's goroutines and connection.
	mirrorOverhead = 32 << 10
	mirrorTimeout  = 10 * time.Second
)

// mirrored is a copy of a request. It implements [exchange.Mirror].
type mirrored struct {
	f       *Filters
	to      destination
	request *http.Request

	mu      sync.Mutex
	body    []byte
	charged int64
	done    bool // dropped or sent
}

func (all *steps) mirror(r *request) {
	for i := 0; all != nil && i < len(all.list); i++ {
		m := all.list[i].Mirror
		if m == nil || m.Denominator <= 0 || rand.Int32N(m.Denominator) >= m.Numerator {
			continue
		}
		if to, ok := all.list[i].backend.destination(r, r.message.Protocol()); ok {
			copyTo(r, to, m.Shadow)
		} else {
			r.conn.f.cfg.Observer.MirrorDropped()
		}
	}
}

func copyTo(r *request, to destination, shadow bool) {
	host := r.plan.Host
	target := r.plan.Path
	if len(host) == 0 {
		host = r.Authority
	}
	if len(target) == 0 {
		target = r.message.Path()
	}

	u, err := url.ParseRequestURI(string(target))
	if err != nil {
		return
	}

	request := &http.Request{Method: string(r.Method), URL: u, Host: string(host)}
	if shadow {
		request.Host = shadowHost(request.Host)
	}

	request.Header = editedHeaders(r.message, r.plan)
	size := mirrorOverhead + len(target)
	for name, values := range request.Header {
		for _, v := range values {
			size += len(name) + len(v)
		}
	}

	if m := (&mirrored{f: r.conn.f, to: to, request: request}); m.charge(size) {
		r.plan.Mirrors = append(r.plan.Mirrors, m)
	}
}

// shadowHost returns the Host by which a backend tells Envoy's copies from real requests.
func shadowHost(host string) string {
	if strings.Count(host, ":") == 1 {
		return strings.Replace(host, ":", "-shadow:", 1)
	}
	return host + "-shadow"
}

// charge reserves memory, or drops the copy.
func (m *mirrored) charge(n int) bool {
	m.charged += int64(n)
	if m.f.side.mirrored.Add(int64(n)) <= maxMirrorMemory && len(m.body)+n <= maxMirrorBody {
		return true
	}
	m.f.cfg.Observer.MirrorDropped()
	m.release()
	return false
}

func (m *mirrored) release() {
	m.f.side.mirrored.Add(-m.charged)
	m.body = nil
	m.charged = 0
	m.done = true
}

func (m *mirrored) Body(p []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.done && m.charge(len(p)) {
		m.body = append(m.body, p...)
	}
}

func (m *mirrored) End(complete bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.done:
	case complete:
		m.done = true
		go m.send()
	default:
		m.release()
	}
}

func (m *mirrored) send() {
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.release()
	}()
	ctx, cancel := context.WithTimeout(m.f.ctx, mirrorTimeout+sideRoundTrips*m.to.port.MaxRTT())
	defer cancel()
	request := m.request.WithContext(ctx)

	// With a body, even an empty one, the request is sent only once.
	request.Body = http.NoBody
	request.ContentLength = int64(len(m.body))
	if len(m.body) > 0 {
		request.Body = io.NopCloser(bytes.NewReader(m.body))
	}

	response, err := m.f.side.send(m.to, request)
	if err != nil {
		m.f.cfg.Observer.MirrorDropped()
		m.f.cfg.Log.Debug("failed to mirror a request", "backend", m.to.port.Key(), "error", err)
		return
	}
	discard(response)
}

// discard reads a short response to its end, so that the connection is reused.
func discard(response *http.Response) {
	_, _ = io.CopyN(io.Discard, response.Body, maxMirrorBody)
	response.Body.Close()
}
