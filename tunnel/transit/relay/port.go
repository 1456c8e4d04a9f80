package relay

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

const (
	// A session is half open until the dialer's first frame proves that the hello
	// was not a replay. These limit the sessions of each backlog.
	maxHalfOpen     = 64
	halfOpenTimeout = 5 * time.Second
)

var errNoWelcome = errors.New("no response over UDP")

// port is a UDP socket and its sessions.
type port struct {
	socket   *socket
	drops    *drops
	greeting func() wire.Greeting
	keys     *keyring // nil if the port only dials

	mu       sync.RWMutex
	sessions map[uint32]*session
	dials    map[uint32]*dialing
	halfOpen map[backlog][]*session
}

// backlog identifies a queue of half-open sessions, whose oldest makes room.
// Replayed hellos have their own, so they cannot displace a fresh one's session.
type backlog struct {
	grant     *grant
	freshness freshness
}

// session carries a path over UDP. It never changes its addresses, so no copy of
// a frame can redirect it. A dialer whose NAT mapping changes opens a new one.
type session struct {
	*path
	port   *port
	index  uint32
	tuple  tuple
	sealer *wire.Sealer
	opener *wire.Opener
	// hello is set while the session is half open. Only the reader changes it.
	hello   *wire.Handshake
	backlog backlog
	timeout *time.Timer
}

func (s *session) send(h wire.Header, run wire.Run) error {
	s.sealer.Seal(h, run)
	return s.port.socket.write(run, s.tuple)
}

// dialing is a hello that awaits its welcome.
type dialing struct {
	hello  *wire.Handshake
	grant  *grant
	to     netip.AddrPort
	began  time.Time
	opened chan *path
}

func newPort(s *socket, d *drops, greeting func() wire.Greeting, keys *keyring) *port {
	return &port{
		socket: s, drops: d, greeting: greeting, keys: keys,
		sessions: map[uint32]*session{}, dials: map[uint32]*dialing{}, halfOpen: map[backlog][]*session{},
	}
}

// serve handles packets until the socket is closed.
func (p *port) serve() {
	for p.poll() == nil {
	}
}

// poll waits for packets and handles them.
func (p *port) poll() error {
	packets, err := p.socket.read()
	for _, in := range packets {
		p.receive(in)
	}
	return err
}

// receive authenticates each datagram of a packet, and delivers consecutive
// ones with the same header as one run.
func (p *port) receive(in packet) {
	var (
		s          *session
		header     wire.Header
		start, end int
	)
	flush := func() {
		if end > start {
			s.deliver(header, wire.Run{Bytes: in.Bytes[start:end], Size: in.Size})
		}
	}
	for at, datagram := range in.All() {
		h, from := p.open(datagram, &in.tuple, s)
		if from == nil {
			continue
		}
		if from != s || h != header || at != end || !h.HasDatagram() {
			flush()
			s = from
			header = h
			start = at
		}
		end = at + len(datagram)
	}
	flush()
}

// open returns a frame's header and session, or nil if there is nothing to deliver.
// known is nil or the session of an earlier datagram of the same packet.
func (p *port) open(datagram []byte, from *tuple, known *session) (wire.Header, *session) {
	h, index, ok := wire.Parse(datagram)
	if !ok {
		p.handshake(datagram, *from)
		return h, nil
	}
	s := known
	if s == nil || s.index != index {
		p.mu.RLock()
		s = p.sessions[index]
		p.mu.RUnlock()
		if s == nil || s.tuple.remote != from.remote || s.closed() {
			p.drops.add(dropUnauthenticated, 1)
			return h, nil
		}
	}
	switch s.opener.Open(h, datagram) {
	case nil:
	case wire.ErrReplayed:
		p.drops.add(dropReplayed, 1)
		return h, nil
	default:
		p.drops.add(dropUnauthenticated, 1)
		return h, nil
	}
	if s.hello != nil && !p.confirm(s, h) {
		return h, nil
	}
	return h, s
}

func (p *port) handshake(datagram []byte, from tuple) {
	message, ok := wire.AsHandshake(datagram)
	switch {
	case !ok:
		p.drops.add(dropMalformed, 1)
	case message.Kind() == wire.Welcome:
		p.handleWelcome(message, from)
	default:
		p.handleHello(*message, from)
	}
}

// handleHello responds to a hello. An unauthenticated sender gets no response
// and leaves no state.
func (p *port) handleHello(hello wire.Handshake, from tuple) {
	var g *grant
	if p.keys != nil {
		g = p.keys.find(hello.KeyID())
	}
	if g == nil || !hello.Verify(g.key, nil) {
		p.drops.add(dropUnauthenticated, 1)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	b := backlog{grant: g}
	if g.owner != nil { // A guest only learns that UDP works, and repeats its hello.
		b.freshness = g.stamps.classify(hello.Stamp(), time.Now())
	}
	if b.freshness == repeated && (!g.repeats.Allow() || p.isHalfOpen(g, &hello, from.remote)) {
		p.drops.add(dropReplayed, 1)
		return
	}
	welcome := wire.NewWelcome(g.key, &hello, p.freeIndex(), p.greeting())
	if g.owner != nil {
		p.enqueue(b, p.add(g, &hello, welcome, from, false), &hello)
	}
	_ = p.socket.write(wire.Run{Bytes: welcome[:], Size: len(welcome)}, from) // The dialer retries.
}

// isHalfOpen reports whether a hello has a half-open session with an address. One
// with another address may be that of a copy that arrived first. It needs mu.
func (p *port) isHalfOpen(g *grant, hello *wire.Handshake, from netip.AddrPort) bool {
	return slices.ContainsFunc([]freshness{fresh, undated, repeated}, func(f freshness) bool {
		return slices.ContainsFunc(p.halfOpen[backlog{g, f}], func(s *session) bool {
			return s.tuple.remote == from && *s.hello == *hello
		})
	})
}

// enqueue makes a session half open. It needs mu.
func (p *port) enqueue(b backlog, s *session, hello *wire.Handshake) {
	if waiting := p.halfOpen[b]; len(waiting) == maxHalfOpen {
		p.drops.add(dropOverLimit, 1)
		waiting[0].cancel()
		p.dequeue(waiting[0])
	}
	s.hello, s.backlog, p.halfOpen[b] = hello, b, append(p.halfOpen[b], s)
	s.timeout = time.AfterFunc(halfOpenTimeout, func() {
		if p.endHalfOpen(s) {
			s.cancel()
		}
	})
}

// endHalfOpen ends a session's half-open state, and reports whether it was in it.
func (p *port) endHalfOpen(s *session) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dequeue(s)
}

// dequeue is endHalfOpen for a caller that holds mu.
func (p *port) dequeue(s *session) bool {
	s.timeout.Stop() // It would keep the session in memory.
	waiting := p.halfOpen[s.backlog]
	i := slices.Index(waiting, s)
	switch {
	case i < 0:
	case len(waiting) == 1:
		delete(p.halfOpen, s.backlog)
	default:
		p.halfOpen[s.backlog] = slices.Delete(waiting, i, i+1)
	}
	return i >= 0
}

// confirm passes a session to its owner when its first frame arrives.
func (p *port) confirm(s *session, first wire.Header) bool {
	if !p.endHalfOpen(s) || first.Kind == wire.Close || !s.grant.owner.attach(s.path) {
		s.cancel()
		return false
	}
	s.hello = nil
	return true
}

// freeIndex returns an unused session index. It needs mu.
func (p *port) freeIndex() uint32 {
	for {
		if index := rand.Uint32(); p.sessions[index] == nil && p.dials[index] == nil {
			return index
		}
	}
}

// add creates a session, which is removed when it closes. It needs mu.
func (p *port) add(g *grant, hello, welcome *wire.Handshake, t tuple, dialed bool) *session {
	own := welcome
	other := hello
	if dialed {
		own = hello
		other = welcome
	}
	s := &session{path: newPath(overUDP, g, other.Greeting(), t.remote, dialed, p.drops), port: p, tuple: t}
	s.sealer, s.opener = wire.NewSession(g.key, hello, welcome, dialed)
	s.carrier, s.index = s, own.Index()
	p.sessions[s.index] = s
	context.AfterFunc(s.ctx, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.sessions, s.index)
	})
	return s
}

// dial sends one hello and waits for its welcome. The port must be polled.
func (p *port) dial(ctx context.Context, g *grant, to netip.AddrPort) (*path, error) {
	p.mu.Lock()
	d := &dialing{
		hello: wire.NewHello(g.key, p.freeIndex(), p.greeting()), grant: g, to: to,
		began: time.Now(), opened: make(chan *path, 1),
	}
	p.dials[d.hello.Index()] = d
	p.mu.Unlock()
	err := p.socket.write(wire.Run{Bytes: d.hello[:], Size: len(d.hello)}, tuple{remote: to})
	if err == nil {
		select {
		case opened := <-d.opened:
			return opened, nil
		case <-ctx.Done():
			err = errNoWelcome
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.dials, d.hello.Index())
	if len(d.opened) > 0 {
		return <-d.opened, nil
	}
	return nil, err
}

func (p *port) handleWelcome(welcome *wire.Handshake, from tuple) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.dials[welcome.Answers()]
	if d == nil || d.to != from.remote || !welcome.Verify(d.grant.key, d.hello) {
		p.drops.add(dropUnauthenticated, 1)
		return
	}
	delete(p.dials, welcome.Answers())
	opened := p.add(d.grant, d.hello, welcome, tuple{remote: d.to}, true).path
	opened.handshakeRTT = time.Since(d.began)
	d.opened <- opened
}
