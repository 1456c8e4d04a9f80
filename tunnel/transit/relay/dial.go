package relay

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// maxAttempts limits a dialer's concurrent lookups and connection attempts.
	maxAttempts = 64
	// Timeouts of a DNS lookup or TLS link, and of a hello.
	connectTimeout = 5 * time.Second
	helloTimeout   = 2 * time.Second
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

// count returns how many transit nodes lack a link with the preferred key, and
// whether there is a link with any key.
func (d *dialer) count() (lacking int, linked bool) {
	s := d.peer.settings.Load()
	if len(s.addresses) == 0 || len(s.keys) == 0 || !s.allows(d.kind) {
		return 0, false
	}
	met := make([]wire.NodeID, 0, transit.MaxRelays)
	for _, link := range *d.peer.links.Load() {
		if link.dialed && link.kind == d.kind && link.viable() {
			linked = true
			if link.grant == s.keys[0] && !slices.Contains(met, link.id) {
				met = append(met, link.id)
			}
		}
	}
	return min(max(int(d.peer.relays.Load()), 1), transit.MaxRelays) - len(met), linked
}

func (d *dialer) tick() {
	lacking, _ := d.count()
	if lacking != d.wasMissing { // A success also makes another try worthwhile.
		wake(d.changed)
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
			round, lost = 0, time.Time{} // The other transit nodes are probably up too.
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
				d.attempt(&attempts, func() error { return d.dialAll(&attempts, endpoint, g) })
			}
			pause := redialDelay(round, linked)
			if !lost.IsZero() {
				pause = min(pause, outageRedialDelay(d.kind, time.Since(lost)))
			}
			// Hubs that redial in step would always meet the same node behind a
			// round-robin load balancer.
			again = time.After(pause/2 + rand.N(pause))
		}
		select {
		case <-again:
		case <-d.changed:
			round = -1
		case <-d.peer.ctx.Done():
			return
		}
	}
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

// dialAll resolves an endpoint anew and dials each of its addresses.
func (d *dialer) dialAll(attempts *sync.WaitGroup, endpoint string, g *grant) error {
	ctx, cancel := context.WithTimeout(g.ctx, connectTimeout)
	defer cancel()
	addresses, err := transit.Resolve(ctx, endpoint)
	dial := d.dialTLS
	if d.kind == overUDP {
		dial = d.dialUDP
	}
	for _, address := range addresses {
		d.attempt(attempts, func() error {
			if err := dial(address, g); err != nil {
				return fmt.Errorf("%s: %w", endpoint, err)
			}
			d.failure.Store(nil)
			return nil
		})
	}
	return err
}

func (d *dialer) dialUDP(address netip.AddrPort, g *grant) error {
	h, network := d.peer.hub, "udp6"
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

func (d *dialer) dialTLS(address netip.AddrPort, g *grant) error {
	h := d.peer.hub
	ctx, cancel := context.WithTimeout(g.ctx, connectTimeout)
	defer cancel()
	raw, err := wire.NewDialer().DialContext(ctx, "tcp", address.String())
	if err != nil {
		return err
	}
	request := wire.Request{Greeting: h.greeting(), Purpose: wire.ForData}
	if d.kind == forStreams {
		request.Purpose = wire.ForControl
	}
	conn, remote, err := wire.Open(ctx, &corkable{Conn: unscheduled(raw)}, g.key, request)
	if err != nil {
		return err
	}
	h.tasks.Go(func() { d.peer.serveTLS(newPath(d.kind, g, remote, address, true, h.drops), conn) })
	return nil
}
