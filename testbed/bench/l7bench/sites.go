package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// sites is the number of host names that a proxy serves over TLS. 0 stands for a
// proxy without TLS and routes.
type sites int

// dial connects to a random site, offering one ALPN protocol.
func (s sites) dial(target, protocol string) (c net.Conn, host string, err error) {
	if c, err = net.DialTimeout("tcp", target, drainTimeout); err != nil {
		return nil, "", err
	}
	err = c.SetDeadline(time.Now().Add(drainTimeout))
	if err != nil || s == 0 {
		return c, "bench", err
	}
	host = hostOf(rand.N(int(s)))
	// The certificate was made for this run, and the proxy is on loopback.
	secure := tls.Client(c, &tls.Config{ServerName: host, NextProtos: []string{protocol}, InsecureSkipVerify: true})
	if err = secure.Handshake(); err != nil {
		c.Close()
	}
	return secure, host, err
}

// http2 opens a connection that has grpcStreams GET requests open at a time.
func (s sites) http2(target, path string) (net.Conn, session, error) {
	c, host, err := s.dial(target, "h2")
	if err != nil {
		return nil, nil, err
	}
	f := newFrames(c)
	_, err = io.WriteString(f.w, http2.ClientPreface)
	err = errors.Join(err, f.WriteSettings(http2.Setting{ID: http2.SettingEnablePush, Val: 0}))
	request := []hpack.HeaderField{
		{Name: ":method", Value: "GET"}, {Name: ":scheme", Value: "https"}, {Name: ":path", Value: path}, {Name: ":authority", Value: host},
		{Name: "user-agent", Value: "bench"}, {Name: "accept", Value: "*/*"},
	}
	next := uint32(1)
	responses := newResponses(f)
	return c, func(until time.Time) (took []time.Duration, _ error) {
		sent := map[uint32]time.Time{}
		begin := func(now time.Time) {
			sent[next] = now
			err = errors.Join(err, f.headers(next, true, request))
			next += 2
		}
		for range grpcStreams {
			begin(time.Now())
		}
		for len(sent) > 0 && err == nil {
			id, err := responses.next()
			if err != nil {
				return took, err
			}
			now := time.Now()
			took = append(took, now.Sub(sent[id]))
			delete(sent, id)
			if now.Before(until) {
				begin(now)
			}
		}
		return took, err
	}, nil
}

// responses reads responses whose status must be 200.
type responses struct {
	frames  *frames
	decoder *hpack.Decoder
	status  string
}

func newResponses(f *frames) *responses {
	r := &responses{frames: f}
	r.decoder = hpack.NewDecoder(4096, func(field hpack.HeaderField) {
		if field.Name == ":status" {
			r.status = field.Value
		}
	})
	return r
}

// next returns the stream of the next response that is complete.
func (r *responses) next() (uint32, error) {
	for {
		frame, err := r.frames.next()
		if err != nil {
			return 0, err
		}
		h := frame.Header()
		switch frame := frame.(type) {
		case *http2.RSTStreamFrame:
			return 0, fmt.Errorf("stream %d was reset: %s", h.StreamID, frame.ErrCode)
		case *http2.HeadersFrame:
			if _, err := r.decoder.Write(frame.HeaderBlockFragment()); err != nil {
				return 0, fmt.Errorf("the headers of stream %d: %w", h.StreamID, err)
			} else if r.status != "200" {
				return 0, fmt.Errorf("stream %d has status %s", h.StreamID, r.status)
			}
		}
		if h.Flags.Has(http2.FlagDataEndStream) { // HEADERS have the same flag.
			return h.StreamID, nil
		}
	}
}
