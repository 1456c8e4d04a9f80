package relay

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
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
	// handshakeRTT stands in for the RTT until a probe has measured it.
	handshakeRTT time.Duration
	// proxied is true if address is that of an HTTP proxy.
	proxied bool
	// A TCP link has several connections, each of which is a path. lane numbers
	// those that this hub has dialed, and seed spreads node pairs over them.
	lane int
	seed uint64

	// ctx ends when the path is closed or its key is removed.
	ctx    context.Context
	cancel context.CancelFunc

	health
	meter meter
	// routes is set on a link to a hub.
	routes atomic.Pointer[routeTable]
	// queried is true if the other end uses this cluster as a hub. Only then does it know
	// the sources of Relayed frames.
	queried atomic.Bool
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
	if k == overTCP {
		p.retransmits, p.seed = true, rand.Uint64()
	}
	return p
}

func (p *path) closed() bool { return p.ctx.Err() != nil }

func (p *path) working() bool { return p.up.Load() && !p.closed() }

// roundTrip returns the RTT, or an estimate.
func (p *path) roundTrip() time.Duration {
	rtt, _ := p.state()
	return cmp.Or(rtt, p.handshakeRTT)
}

// expired reports whether the path has been silent for long enough to close it.
func (p *path) expired() bool {
	_, silent := p.state()
	return time.Duration(silent)*tick > wire.Extend(closeAfter*tick, p.roundTrip())
}

// close notifies the other end, so that it moves its traffic at once.
func (p *path) close() {
	if p.kind == overUDP && !p.closed() {
		p.signal(wire.Close, nil)
	}
	p.cancel()
}

func (p *path) send(h wire.Header, run wire.Run) error {
	err := p.carrier.send(h, run)
	if err == nil {
		p.meter.out.add(h.Kind, run)
	}
	return err
}

// forward sends WireGuard datagrams, and reports whether it could.
func (p *path) forward(h wire.Header, run wire.Run) bool {
	mark(&p.used)
	err := p.send(h, run)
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
	_ = p.send(wire.Header{Kind: k}, wire.Single(payload))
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
	defer p.meter.in.add(h.Kind, run) // A ping's counts do not include itself.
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
	// order ranks the hubs, and connection those of a TCP link to one hub.
	order, connection uint64
}

func (r rank) above(other rank) bool {
	return cmp.Or(cmp.Compare(r.class, other.class), cmp.Compare(r.order, other.order),
		cmp.Compare(r.connection, other.connection)) > 0
}

// class is the quality of a path to a peer.
type class uint8

const (
	classDown class = iota
	classAvoidedUDP
	classTCP
	classUDP
)

// rank returns the path's rank for a header, given its class while it is up. A
// path that ends at the node near saves a hop. The others get node pairs by
// rendezvous hashing, so a failure moves only the pairs of the failed path.
func (p *path) rank(h wire.Header, c class, near wire.NodeID) rank {
	if !p.up.Load() {
		return rank{class: classDown, order: uint64(p.lastResponse.Load())}
	}
	pair := uint64(h.Src + h.Dst)
	r := rank{c, mix(pair ^ uint64(p.id)), mix(pair ^ p.seed)}
	if p.id == near {
		r.order = 1<<64 - 1
	}
	return r
}

func mix(x uint64) uint64 {
	x = (x ^ x>>32) * 0x9e3779b97f4a7c15
	return (x ^ x>>29) * 0xbf58476d1ce4e5b9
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
		return silent < 3*downAfter+int(8*p.roundTrip()/tick)
	}
	return false
}
