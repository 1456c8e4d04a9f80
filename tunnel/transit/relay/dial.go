package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// maxAttempts limits a dialer's concurrent lookups and connection attempts.
	maxAttempts = 64
	// Timeouts of a DNS lookup, a TCP handshake or a nearby TLS handshake, and of
	// a hello.
	connectTimeout = 5 * time.Second
	helloTimeout   = 2 * time.Second
	// deniedDelay is the time between rounds while a proxy denies access. It logs
	// each attempt, and may lock the account.
	deniedDelay = 10 * time.Second
)

// dialer keeps a link of one kind to each of a peer's transit nodes. Behind a
// load balancer it cannot address them, so it dials from new source ports until
// it has reached as many as the peer reports.
type dialer struct {
	peer    *peer
	kind    kind
	changed chan struct{}
	slots   chan struct{}
	failure atomic.Pointer[error]
	// wasMissing is as of the last tick, and only for the hub's ticker.
	wasMissing int
	// idle is true if the last round found nothing missing, and so set no timer.
	idle atomic.Bool
}

// redialDelay returns the time between rounds. The first come quickly, because
// a load balancer may need several tries. A dialer that has a link eventually
// slows down: the missing transit node may not be behind the load balancer.
func redialDelay(round int, linked bool) time.Duration {
	const quick, quickRounds, patientRounds = 100 * time.Millisecond, 10, 100
	if linked && round > patientRounds {
		return 30 * time.Second
	}
	return min(quick<<min(max(round-quickRounds, 0), 5), 2*time.Second)
}

// outageRedialDelay limits the time between rounds after the last link was
// lost. A peer that restarts cannot dial back, so its recovery waits for a round.
// A TCP attempt that hangs holds a slot for connectTimeout, so those are rarer.
func outageRedialDelay(k kind, outage time.Duration) time.Duration {
	switch {
	case outage > time.Minute:
		return 2 * time.Second
	case k == overUDP:
		return 200 * time.Millisecond
	}
	return 500 * time.Millisecond
}

// count returns how many paths with the preferred key are missing, and
// whether there is a link with any key.
func (d *dialer) count() (lacking int, linked bool) {
	s := d.peer.settings.Load()
	if len(s.addresses) == 0 || len(s.keys) == 0 || !s.allows(d.kind) {
		return 0, false
	}
	type place struct {
		hub  wire.NodeID
		lane int
	}
	met := make([]place, 0, transit.MaxRelays*tcpConnections)
	for _, link := range *d.peer.links.Load() {
		if link.dialed && link.kind == d.kind && link.viable() {
			linked = true
			if at := (place{link.id, link.lane}); link.grant == s.keys[0] && !slices.Contains(met, at) {
				met = append(met, at)
			}
		}
	}
	return min(max(int(d.peer.relays.Load()), 1), transit.MaxRelays)*d.kind.lanes() - len(met), linked
}

func (d *dialer) tick() {
	lacking, _ := d.count()
	// A success also makes another try worthwhile. A link that comes and goes
	// between two ticks leaves the count unchanged, but may leave the dialer idle.
	if lacking != d.wasMissing || (lacking > 0 && d.idle.Load()) {
		wait.Notify(d.changed)
	}
	d.wasMissing = lacking
}

func (d *dialer) run() {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	var wasLinked bool
	var lost time.Time // zero unless there was a link, and now is none
	for round := 0; ; round++ {
		var again <-chan time.Time
		s := d.peer.settings.Load()
		lacking, linked := d.count()
		if linked && !wasLinked {
			round = 0
			lost = time.Time{} // The other transit nodes are probably up too.
		} else if wasLinked && !linked {
			lost = time.Now()
		}
		wasLinked = linked
		if lacking > 0 && len(s.keys) > 0 {
			// The peer may not know the preferred key yet.
			g := s.keys[0]
			if !linked {
				g = s.keys[round%len(s.keys)]
			}
			for _, endpoint := range s.addresses {
				d.attempt(&attempts, func() error { return d.dialAll(&attempts, endpoint, s.proxy, g) })
			}
			pause := redialDelay(round, linked)
			if !lost.IsZero() {
				pause = min(pause, outageRedialDelay(d.kind, time.Since(lost)))
			}
			if linked { // Earlier attempts may still be on their way.
				pause = max(pause, d.peer.roundTrip()/2)
			}
			if d.denied() {
				pause = deniedDelay
			}
			// Hubs that redial in step would always meet the same node behind a
			// round-robin load balancer.
			again = time.After(pause/2 + rand.N(pause))
		}
		d.idle.Store(again == nil)
		select {
		case <-again:
		case <-d.changed:
			round = -1
		case <-d.peer.ctx.Done():
			return
		}
	}
}

// denied reports whether the last attempt failed at a proxy's access control.
func (d *dialer) denied() bool {
	failure := d.failure.Load()
	return failure != nil && errors.Is(*failure, transit.ErrProxyDenied) &&
		len(d.peer.settings.Load().addresses) == 1 // Another address may be allowed.
}

// attempt runs f in the background, so that an address that hangs delays
// nothing, and records its error.
func (d *dialer) attempt(attempts *sync.WaitGroup, f func() error) {
	select {
	case d.slots <- struct{}{}:
	default:
		return
	}
	attempts.Go(func() {
		defer func() { <-d.slots }()
		if err := f(); err != nil {
			d.failure.Store(&err)
		}
	})
}

// dialAll resolves an endpoint anew and dials each of its addresses. A proxy
// resolves the name itself: its clients often have no DNS for the internet.
func (d *dialer) dialAll(attempts *sync.WaitGroup, endpoint string, proxy *transit.Proxy, g *grant) error {
	start := func(dial func() error) {
		d.attempt(attempts, func() error {
			if err := dial(); err != nil {
				return fmt.Errorf("%s: %w", endpoint, err)
			}
			d.failure.Store(nil)
			return nil
		})
	}
	if d.kind != overUDP && proxy.Covers(endpoint) {
		start(func() error { return d.dialTLS(endpoint, proxy, g) })
		return nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, connectTimeout)
	defer cancel()
	addresses, err := transit.Resolve(ctx, endpoint)
	for _, address := range addresses {
		if d.kind == overUDP {
			start(func() error { return d.dialUDP(address, g) })
		} else {
			start(func() error { return d.dialTLS(address.String(), nil, g) })
		}
	}
	return err
}

func (d *dialer) dialUDP(address netip.AddrPort, g *grant) error {
	h := d.peer.hub
	network := "udp6"
	if address.Addr().Is4() {
		network = "udp4"
	}
	socket, err := listenUDP(nil, network, ":0", "", 2)
	if err != nil {
		return err
	}
	socket.dontFragment()
	port := newPort(socket, h.drops, h.greeting, nil)
	h.tasks.Go(port.serve)
	ctx, cancel := context.WithTimeout(g.ctx, helloTimeout)
	defer cancel()
	link, err := port.dial(ctx, g, address)
	if err != nil {
		socket.close()
		return err
	}
	context.AfterFunc(link.ctx, socket.close)
	if d.peer.attach(link) {
		socket.enlargeBuffers(h.agent)
	} else {
		link.close()
	}
	return nil
}

// dialTLS opens a link to an address, through a proxy unless that is nil.
func (d *dialer) dialTLS(address string, proxy *transit.Proxy, g *grant) error {
	h := d.peer.hub
	began := time.Now()
	ctx, cancel := context.WithTimeout(g.ctx, connectTimeout)
	defer cancel()
	raw, err := proxy.Dial(ctx, address)
	if err != nil {
		return err
	}
	stream := raw
	if secure, ok := raw.(*tls.Conn); ok { // to an HTTPS proxy
		raw = secure.NetConn()
	} else {
		stream = unscheduled(raw)
	}
	request := wire.Request{Greeting: h.greeting(), Purpose: wire.ForData}
	if d.kind == forStreams {
		request.Purpose = wire.ForControl
	}
	connected := time.Now()
	ctx, cancel = context.WithTimeout(g.ctx, wire.Extend(connectTimeout, max(connected.Sub(began), d.peer.roundTrip())))
	defer cancel()
	conn, remote, err := wire.Open(ctx, &corkable{Conn: stream}, g.key, request)
	if err != nil {
		return err
	}
	link := newPath(d.kind, g, remote, unmapped(raw.RemoteAddr().(*net.TCPAddr).AddrPort()), true, h.drops)
	link.handshakeRTT = time.Since(connected) / 2
	link.proxied = proxy != nil
	h.tasks.Go(func() { d.peer.serveTLS(link, conn, raw) })
	return nil
}
