package gossip

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// A probe is a 32-byte packet to a gossip port: the magic, a byte that marks it
// as a request or response, and 23 bytes chosen by the sender. It is
// unencrypted and carries no information. The response is no larger than the
// request and goes only to known nodes, so spoofing gains nothing. Probes
// cannot be confused with memberlist's packets, which are labeled and so begin
// with the byte 244.
const (
	probeMagic        = "cwprobe\x01"
	probeSize         = 32
	probeKindRequest  = 'q'
	probeKindResponse = 'a'
)

// ErrNobodyListens means that a probed node is reachable, but no agent is
// listening on the port.
var ErrNobodyListens = errors.New("the port is reachable but nothing is listening")

// The number of probes, the interval between them, and the timeout for the last
// one.
const (
	probeAttempts = 3
	probeInterval = 200 * time.Millisecond
	probeTimeout  = 5 * time.Second
)

// Probe tests a node's UDP gossip port without joining its pool, and returns
// the RTT. Agents respond only to nodes that they know from etcd.
// ErrNobodyListens means that the node is reachable but its agent is down, or
// that to is the mesh port of a node that is not a speaker.
func (g *Gossip) Probe(ctx context.Context, to netip.AddrPort) (time.Duration, error) {
	dialer := net.Dialer{LocalAddr: net.UDPAddrFromAddrPort(netip.AddrPortFrom(g.Address, 0))}
	conn, err := dialer.DialContext(ctx, "udp", to.String())
	if err != nil {
		return 0, fmt.Errorf("gossip probe of %s: %w", to, err)
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })()
	nonce := make([]byte, probeSize-len(probeMagic)-2)
	_, _ = rand.Read(nonce) // never fails
	var sent [probeAttempts]time.Time
	for n := range sent {
		sent[n] = time.Now()
		if _, err := conn.Write(probePacket(probeKindRequest, byte(n), nonce)); err != nil {
			return 0, probeFailed(to, err)
		}
		wait := probeInterval
		if n == len(sent)-1 {
			wait = probeTimeout
		}
		at, answered, err := awaitResponse(ctx, conn, nonce, sent[n].Add(wait))
		switch {
		case err == nil && int(answered) <= n:
			return max(at.Sub(sent[answered]), 1), nil
		case ctx.Err() != nil:
			return 0, fmt.Errorf("gossip probe of %s: no response to %d packets: %w; "+
				"UDP is blocked in at least one direction, or that node has not learned of %s from etcd",
				to, n+1, ctx.Err(), g.Address)
		case err != nil && !errors.Is(err, os.ErrDeadlineExceeded):
			return 0, probeFailed(to, err)
		}
	}
	return 0, fmt.Errorf("gossip probe of %s: no response to %d packets; UDP is blocked in at least one direction, "+
		"or that node has not learned of %s from etcd",
		to, len(sent), g.Address)
}

func probePacket(kind, attempt byte, nonce []byte) []byte {
	return append(append([]byte(probeMagic), kind, attempt), nonce...)
}

func probeFailed(to netip.AddrPort, err error) error {
	if errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("gossip probe of %s: %w (%w)", to, ErrNobodyListens, err)
	}
	return fmt.Errorf("gossip probe of %s: %w", to, err)
}

// awaitResponse waits for a response, and returns its arrival time and the
// attempt that it belongs to.
func awaitResponse(
	ctx context.Context, conn net.Conn, nonce []byte, until time.Time,
) (time.Time, byte, error) {
	if err := conn.SetReadDeadline(until); err != nil {
		return time.Time{}, 0, err
	}
	buf := make([]byte, probeSize+1)
	for ctx.Err() == nil {
		n, err := conn.Read(buf)
		if err != nil {
			return time.Time{}, 0, err
		}
		attempt := buf[len(probeMagic)+1]
		if attempt < probeAttempts && bytes.Equal(buf[:n], probePacket(probeKindResponse, attempt, nonce)) {
			return time.Now(), attempt, nil
		}
	}
	return time.Time{}, 0, ctx.Err()
}

// probeResponder responds to probes from known nodes, with one rate limit across
// all of this node's ports. It is safe for concurrent use.
type probeResponder struct {
	dir *directory

	mu   sync.Mutex
	last [maxProbeResponses]time.Time
	next int
}

// maxProbeResponses is the maximum number of probe responses in any second.
const maxProbeResponses = 100

func (r *probeResponder) allow(now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.last[r.next]) < time.Second {
		return false
	}
	r.last[r.next] = now
	r.next = (r.next + 1) % maxProbeResponses
	return true
}

// respond reports whether packet is a probe. If it should be answered, the
// response overwrites packet and is returned.
func (r *probeResponder) respond(packet []byte, from netip.Addr) (response []byte, probe bool) {
	if len(packet) != probeSize || !bytes.HasPrefix(packet, []byte(probeMagic)) {
		return nil, false
	}
	if packet[len(probeMagic)] != probeKindRequest || !r.dir.admitted.Load().addresses[from] || !r.allow(time.Now()) {
		return nil, true
	}
	packet[len(probeMagic)] = probeKindResponse
	return packet, true
}
