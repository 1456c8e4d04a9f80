package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

// kind is the transport and purpose of a path.
type kind int

const (
	overUDP kind = iota
	overTCP
	forStreams
	kinds
)

// tokenSize is the size of the token at the start of a probe and its response.
const tokenSize = 8

// owner is the other end of a path: a peer, a local node or a transit node.
type owner interface {
	// attach accepts or rejects an authenticated path. Its owner drops the path
	// once it is closed.
	attach(*path) bool
	// receive handles authenticated frames, which it may modify but not keep.
	receive(*path, wire.Header, wire.Run)
}

// carrier sends the frames of a path. It may overwrite their headers.
type carrier interface {
	send(wire.Header, wire.Run) error
}

// path is an authenticated connection to another process: a session between a
// node and a transit node, or a link between two clusters' transit nodes.
type path struct {
	kind    kind
	grant   *grant
	remote  wire.Greeting
	id      wire.NodeID
	address netip.AddrPort
	dialed  bool
	since   time.Time
	drops   *drops
	carrier carrier    // nil on a link for streams
	streams *multiplex // nil on other paths

	// ctx ends when the path is closed or its key is removed.
	ctx    context.Context
	cancel context.CancelFunc

	health
	// lastProbe is the time of the last probe received, as from clock.
	lastProbe      atomic.Int64
	sent, received atomic.Uint64
}

func newPath(k kind, g *grant, remote wire.Greeting, address netip.AddrPort, dialed bool, d *drops) *path {
	remote.Node = wire.Printable(remote.Node, 63)
	p := &path{
		kind: k, grant: g, remote: remote, id: wire.IDOf(remote.Node), address: address, dialed: dialed,
		since: time.Now(), drops: d,
	}
	p.ctx, p.cancel = context.WithCancel(g.ctx)
	p.lastProbe.Store(clock(p.since))
	return p
}

func (p *path) closed() bool { return p.ctx.Err() != nil }

// close notifies the other end, so that it moves its traffic at once.
func (p *path) close() {
	if p.kind == overUDP && !p.closed() {
		p.signal(wire.Close, nil)
	}
	p.cancel()
}

// forward sends WireGuard datagrams, and reports whether it could.
func (p *path) forward(h wire.Header, run wire.Run) bool {
	mark(&p.used)
	err := p.carrier.send(h, run)
	switch {
	case err == nil:
		p.sent.Add(uint64(len(run.Bytes)))
	case errors.Is(err, syscall.EMSGSIZE):
		p.drops.add(dropTooBig, run.Len())
	default:
		p.drops.add(dropCongested, run.Len())
	}
	return err == nil
}

// mark sets a flag without writing to its cache line for every packet.
func mark(flag *atomic.Bool) {
	if !flag.Load() {
		flag.Store(true)
	}
}

// signal sends a frame of the protocol itself. Probes detect its loss.
func (p *path) signal(k wire.Kind, payload []byte) {
	_ = p.carrier.send(wire.Header{Kind: k}, wire.Single(payload))
}

func (p *path) ping(now time.Time, body []byte) {
	p.signal(wire.Ping, append(binary.BigEndian.AppendUint64(nil, p.probe(now)), body...))
}

// pong responds to a probe and returns the probe's body.
func (p *path) pong(ping wire.Run, body []byte) []byte {
	payload := payloadOf(ping)
	if len(payload) < tokenSize {
		return nil
	}
	p.lastProbe.Store(clock(time.Now()))
	p.signal(wire.Pong, append(payload[:tokenSize:tokenSize], body...))
	return payload[tokenSize:]
}

// deliver passes authenticated frames to the owner.
func (p *path) deliver(h wire.Header, run wire.Run) {
	switch payload := payloadOf(run); {
	case h.HasDatagram():
		p.received.Add(uint64(len(run.Bytes)))
	case h.Kind == wire.Close:
		p.cancel()
		return
	case h.Kind == wire.Pong && len(payload) < tokenSize:
		return
	case h.Kind == wire.Pong:
		// The owner comes first, so that it knows the body when the path is up.
		defer p.recordResponse(time.Now(), binary.BigEndian.Uint64(payload))
	}
	p.grant.owner.receive(p, h, run)
}

// payloadOf returns the payload of a run's first frame.
func payloadOf(run wire.Run) []byte { return run.Bytes[wire.HeaderSize:min(run.Size, len(run.Bytes))] }

// rank orders the paths for a pair of nodes. The highest carries their traffic.
type rank struct {
	// class is 0 for a path that is down. If all are, the one that responded last
	// is still better than none.
	class class
	order uint64
}

func (r rank) above(other rank) bool {
	return r.class > other.class || r.class == other.class && r.order > other.order
}

// class is the quality of a path to a peer.
type class uint8

const (
	classDown class = iota
	classTCP
	classUDP
)

// rank returns the path's rank for a header, given its class while it is up. A
// path that ends at the node near saves a hop. The others get node pairs by
// rendezvous hashing, so a failure moves only the pairs of the failed path.
func (p *path) rank(h wire.Header, c class, near wire.NodeID) rank {
	switch {
	case !p.up.Load():
		return rank{classDown, uint64(p.lastResponse.Load())}
	case p.id == near:
		return rank{c, 1<<64 - 1}
	}
	x := uint64(h.Src+h.Dst) ^ uint64(p.id)
	x = (x ^ x>>32) * 0x9e3779b97f4a7c15
	return rank{c, (x ^ x>>29) * 0xbf58476d1ce4e5b9}
}

// viable reports whether a path works, or may still turn out to. Otherwise its
// dialer opens another. TCP gets time for a retransmission.
func (p *path) viable() bool {
	rtt, silent := p.state()
	switch {
	case p.closed():
		return false
	case p.kind == forStreams || p.up.Load():
		return true
	case rtt == 0 || p.kind == overTCP:
		return silent < 3*downAfter
	}
	return false
}
