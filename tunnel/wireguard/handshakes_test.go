package wireguard

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/tunnel/upkeep"
)

// handshakeNetwork connects modeled WireGuard devices, in fake time.
type handshakeNetwork struct {
	t       *testing.T
	rtt     time.Duration
	loss    float64
	blocked bool
	devices map[wgtypes.Key]*modelDevice
	flying  []modelPacket
	serial  int
}

type modelPacket struct {
	at       time.Time
	from, to wgtypes.Key
	kind     string // initiation, response or data
	id       int    // of the initiation
}

// modelDevice follows the handshake state machine of wireguard-go's
// noise-protocol.go. It omits WireGuard's own retransmissions, and is the control
// of a real scheduler.
type modelDevice struct {
	net         *handshakeNetwork
	key         wgtypes.Key
	peers       map[wgtypes.Key]*modelPeer
	w           *WireGuard
	next        time.Time // of the scheduler's next step
	initiations int
	// removalCost is how long the removal of a peer takes, busy their sum, and longest
	// the sum in one call.
	removalCost, busy, longest time.Duration
}

type modelPeer struct {
	wgtypes.Peer
	lastSent time.Time
	// The IDs of the unanswered initiation, the unconfirmed keys and those in use.
	initiated, unconfirmed, current int
}

func modelKey(number int) wgtypes.Key { return wgtypes.Key{byte(number >> 8), byte(number), 1} }

// add creates a device with the given peers. known is whether it knows the RTT.
func (n *handshakeNetwork) add(number int, known bool, others ...int) *modelDevice {
	d := &modelDevice{net: n, key: modelKey(number), peers: map[wgtypes.Key]*modelPeer{}}
	w := &WireGuard{
		log: slog.New(slog.DiscardHandler), peers: newPeers(), saved: &peersFile{},
		view: view{established: map[pair]bool{}, changed: make(chan struct{})},
	}
	w.sessions = sessionTracker{peers: w.peers, saved: w.saved, view: &w.view}
	if known {
		w.sessions.rtt = func(string) time.Duration { return n.rtt }
	}
	w.slots[0] = &slot{
		public: identity.WireGuardKey(d.key), link: slotLink{kind: KindKernel}, control: d, ready: true,
		checked: time.Now().Add(24 * time.Hour), sessions: map[identity.WireGuardKey]*session{},
	}
	for _, other := range others {
		address := netip.AddrFrom4([4]byte{10, 1, byte(other >> 8), byte(other)})
		p := &peer{
			node: identity.NodeName{Cluster: "west", Node: fmt.Sprint(other)}, address: address,
			key: identity.WireGuardKey(modelKey(other)), endpoint: netip.AddrPortFrom(address, 51871),
		}
		w.peers.byKey[p.key], w.peers.nodes[p.node] = p, &peerNode{peers: []*peer{p}}
	}
	if n.devices == nil {
		n.devices = map[wgtypes.Key]*modelDevice{}
	}
	d.w, n.devices[d.key] = w, d
	return d
}

func (d *modelDevice) Close() error { return nil }

func (d *modelDevice) Device(string) (*wgtypes.Device, error) {
	device := &wgtypes.Device{}
	for _, p := range d.peers {
		device.Peers = append(device.Peers, p.Peer)
	}
	return device, nil
}

func (d *modelDevice) ConfigureDevice(_ string, cfg wgtypes.Config) error {
	defer func(before time.Duration) { d.longest = max(d.longest, d.busy-before) }(d.busy)
	for _, c := range cfg.Peers {
		if c.Remove {
			time.Sleep(d.removalCost)
			d.busy += d.removalCost
			delete(d.peers, c.PublicKey)
			continue
		}
		p := d.peers[c.PublicKey]
		if p == nil {
			p = &modelPeer{PublicKey: c.PublicKey, Endpoint: &net.UDPAddr{}}
			d.peers[c.PublicKey] = p
		}
		if c.Endpoint != nil {
			p.Endpoint = c.Endpoint
		}
		if c.AllowedIPs != nil {
			p.AllowedIPs = c.AllowedIPs
		}
		switch {
		case *c.PersistentKeepaliveInterval == 0:
		case p.usable():
			d.send(p, "data", p.current)
		case time.Since(p.lastSent) >= rekeyTimeout:
			d.net.serial++
			d.initiations++
			p.initiated = d.net.serial
			p.lastSent = time.Now()
			d.send(p, "initiation", p.initiated)
		}
	}
	return nil
}

func (p *modelPeer) usable() bool {
	return p.current != 0 && time.Since(p.LastHandshakeTime) < rejectAfter
}

func (d *modelDevice) send(p *modelPeer, kind string, id int) {
	p.TransmitBytes++
	if n := d.net; !n.blocked && n.devices[p.PublicKey] != nil && rand.Float64() >= n.loss {
		n.flying = append(n.flying, modelPacket{time.Now().Add(n.rtt / 2), d.key, p.PublicKey, kind, id})
	}
}

func (d *modelDevice) receive(m modelPacket) {
	p := d.peers[m.from]
	switch {
	case p == nil:
		return
	case m.kind == "initiation":
		p.initiated = 0
		p.unconfirmed = m.id
		p.lastSent = time.Now()
		d.send(p, "response", m.id)
	case m.kind == "response" && m.id == p.initiated:
		p.initiated = 0
		p.unconfirmed = 0
		p.current = m.id
		p.LastHandshakeTime = time.Now()
		d.send(p, "data", m.id)
	case m.kind == "data" && m.id == p.unconfirmed:
		p.unconfirmed = 0
		p.current = m.id
		p.LastHandshakeTime = time.Now()
	default:
		return
	}
	p.ReceiveBytes++
}

// run advances the time until done returns true, and returns how long that took,
// or limit.
func (n *handshakeNetwork) run(limit time.Duration, done func() bool) time.Duration {
	start := time.Now()
	for time.Since(start) < limit {
		for len(n.flying) > 0 && !n.flying[0].at.After(time.Now()) {
			m := n.flying[0]
			n.flying = n.flying[1:]
			n.devices[m.to].receive(m)
		}
		if done != nil && done() {
			break
		}
		next := start.Add(limit)
		for _, d := range n.devices {
			if now := time.Now(); !d.next.After(now) {
				d.next = upkeep.Later(d.w.stepSlot(n.t.Context(), d.w.slots[0], now), now.Add(time.Millisecond))
			}
			next = slices.MinFunc([]time.Time{next, d.next}, time.Time.Compare)
		}
		if len(n.flying) > 0 && n.flying[0].at.Before(next) {
			next = n.flying[0].at
		}
		time.Sleep(time.Until(next))
	}
	return time.Since(start)
}

// connected reports whether packets pass both ways between two devices.
func (d *modelDevice) connected(other *modelDevice) bool {
	a := d.peers[other.key]
	b := other.peers[d.key]
	return a != nil && b != nil && a.usable() && b.usable() && a.current == b.current
}

func (d *modelDevice) renew() {
	for node := range d.w.peers.nodes {
		d.w.Renew(node, time.Now().Add(-5*time.Second))
	}
	d.next = time.Time{}
}

// However the session was lost, and whichever end knows, a new one follows soon
// after the path is back.
func TestSessionsReturnAfterAnOutage(t *testing.T) {
	outages := map[string]func(n *handshakeNetwork, a, b *modelDevice){
		"the first end renewed":  func(_ *handshakeNetwork, a, _ *modelDevice) { a.renew() },
		"the second end renewed": func(_ *handshakeNetwork, _, b *modelDevice) { b.renew() },
		"both renewed":           func(_ *handshakeNetwork, a, b *modelDevice) { a.renew(); b.renew() },
		"it has just expired": func(n *handshakeNetwork, a, b *modelDevice) {
			for p := a.peers[b.key]; p.usable(); n.run(time.Second, nil) {
				p.TransmitBytes++
			}
		},
	}
	for name, outage := range outages {
		for _, rtt := range []time.Duration{time.Millisecond, 250 * time.Millisecond, 800 * time.Millisecond} {
			bubble.Test(t, func(t *testing.T) {
				var took []time.Duration
				for trial := range 40 {
					n := &handshakeNetwork{t: t, rtt: rtt}
					a := n.add(1, trial%2 == 0, 2)
					b := n.add(2, trial%2 == 0, 1)
					n.run(10*time.Second, nil)
					if !a.connected(b) || a.initiations+b.initiations != 1 {
						t.Fatalf("RTT %s: connected %t after %d and %d initiations, want one",
							rtt, a.connected(b), a.initiations, b.initiations)
					}
					n.blocked = true
					outage(n, a, b)
					n.run(rand.N(time.Duration(trial+1)*time.Second), nil)
					n.blocked = false
					took = append(took, n.run(time.Minute, func() bool { return a.connected(b) }))
					before := a.initiations + b.initiations
					n.run(10*time.Second, nil)
					if !a.connected(b) || a.initiations+b.initiations != before {
						t.Fatalf("%s, RTT %s: the new session was not kept", name, rtt)
					}
				}
				slices.Sort(took)
				usual := took[len(took)*3/4]
				worst := took[len(took)-1]
				t.Logf("%s, RTT %s: connected after %s (p75), %s at worst", name, rtt, usual, worst)
				// Initiations that cross cost a poll and another round trip.
				if want := 1500*time.Millisecond + 2*rtt; usual > want || worst > want+maxPollInterval+rtt {
					t.Errorf("want %s", want)
				}
			})
		}
	}
}

// In a one-way outage, the first end may keep its session, while WireGuard itself
// sends an occasional initiation. The second end must not wait long for another.
func TestSecondEndYieldsBriefly(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &handshakeNetwork{t: t, rtt: time.Millisecond}
		a := n.add(1, true, 2)
		b := n.add(2, true, 1)
		n.run(10*time.Second, nil)
		n.blocked = true
		b.renew()
		n.run(10*time.Second, nil)
		before := b.initiations
		n.run(time.Minute, func() bool { return b.initiations > before })
		b.receive(modelPacket{from: a.key, to: b.key, kind: "initiation", id: -1}) // its response is lost
		n.blocked = false
		took := n.run(time.Minute, func() bool { return a.connected(b) })
		if want := 3*minHandshakeBackoff/2 + maxPollInterval; took > want {
			t.Errorf("connected after %s, want %s", took, want)
		}
	})
}

// Handshakes complete under loss, also if the RTT exceeds the shortest backoff.
func TestHandshakesUnderLoss(t *testing.T) {
	for _, rtt := range []time.Duration{800 * time.Millisecond, 1600 * time.Millisecond} {
		bubble.Test(t, func(t *testing.T) {
			var took []time.Duration
			for range 200 {
				n := &handshakeNetwork{t: t, rtt: rtt, loss: 0.05}
				a := n.add(1, rtt > time.Second, 2)
				b := n.add(2, rtt > time.Second, 1)
				a.w.slots[0].fresh = true
				b.w.slots[0].fresh = true // both initiate at once
				took = append(took, n.run(time.Minute, func() bool { return a.connected(b) }))
			}
			slices.Sort(took)
			// If both confirmations are lost, it takes traffic, which the model lacks.
			if median, p97 := took[len(took)/2], took[len(took)*97/100]; median > 3*rtt || p97 > 12*rtt {
				t.Errorf("RTT %s: connected after %s in the median, and %s at p97", rtt, median, p97)
			}
		})
	}
}

// Retries are limited in rate, and the first node to return ends the backoff for
// its cluster.
func TestManyPeersWithoutASession(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &handshakeNetwork{t: t, rtt: 80 * time.Millisecond, blocked: true}
		var others []int
		for i := range 200 {
			others = append(others, i+2)
		}
		a := n.add(1, true, others...)
		n.run(10*time.Second, nil)
		before := a.initiations
		n.run(10*time.Second, nil)
		if rate := (a.initiations - before) / 10; rate > retryRate*5/4 {
			t.Errorf("%d initiations per second", rate)
		}
		for _, number := range others { // These only respond.
			d := n.add(number, true)
			d.peers[a.key] = &modelPeer{PublicKey: a.key}
			d.next = time.Now().Add(time.Hour)
		}
		n.blocked = false
		n.run(2*time.Second, nil)
		for _, number := range others {
			if !a.connected(n.devices[modelKey(number)]) {
				t.Fatalf("peer %d has no session 2 s after the path came back", number)
			}
		}
	})
}

// The kernel holds its network lock while it removes a peer, and new pods wait for that.
func TestRetriesLeaveTheKernelsLockFree(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &handshakeNetwork{t: t, rtt: 80 * time.Millisecond, blocked: true}
		var others []int
		for i := range 200 {
			others = append(others, i+2)
		}
		a := n.add(1, true, others...)
		a.removalCost = 30 * time.Millisecond
		began := time.Now()
		n.run(time.Minute, nil)
		if share := float64(a.busy) / float64(time.Since(began)); share == 0 || share > 0.07 {
			t.Errorf("removals take %.0f %% of the time, want about 5 %%", 100*share)
		}
		if a.longest > 100*time.Millisecond {
			t.Errorf("one call has held the lock for %s", a.longest)
		}

		for _, number := range others { // These only respond.
			d := n.add(number, true)
			d.peers[a.key] = &modelPeer{PublicKey: a.key}
			d.next = time.Now().Add(time.Hour)
		}
		n.blocked = false
		n.run(3*rekeyTimeout, nil)
		for _, number := range others {
			if !a.connected(n.devices[modelKey(number)]) {
				t.Fatalf("peer %d has no session after the path came back", number)
			}
		}
	})
}

// One removal can block for as long as a stream saturates the device.
func TestBusyDeviceRemovesNoDeadPeer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &handshakeNetwork{t: t, rtt: 80 * time.Millisecond}
		a := n.add(1, true, 2, 3)
		b := n.add(2, true, 1)
		a.removalCost = time.Millisecond
		n.run(10*time.Second, nil)
		stream := func(length time.Duration) {
			for range length / (100 * time.Millisecond) {
				a.peers[b.key].TransmitBytes += 2 << 20
				n.run(100*time.Millisecond, nil)
			}
		}
		stream(time.Second)

		busy := a.busy
		initiations := a.initiations
		stream(20 * time.Second)
		if a.busy != busy || a.initiations-initiations < 3 {
			t.Errorf("beside a stream, removals took %s, for %d initiations", a.busy-busy, a.initiations-initiations)
		}
		n.run(5*time.Second, nil)
		if a.busy == busy {
			t.Error("the quick retries have not resumed")
		}
	})
}
