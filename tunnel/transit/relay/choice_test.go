package relay

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

// network is a model of the path to a peer, and of the pods' demand.
type network struct {
	// capacity is shared by both protocols, and policer limits only UDP. Its
	// bucket holds a second's worth.
	capacity, policer float64
	udpLoss, tcpLoss  float64
	// proxied means that a loss-based proxy sends on the TCP path, and hides the loss.
	proxied bool
	// demand is what the pods would send. If they can send no more, they exceed
	// the limit by the fraction overshoot.
	demand, overshoot float64
}

const bulk = math.MaxFloat32

// simulation runs a choice on a network.
type simulation struct {
	choice
	rtt             time.Duration
	random          *rand.Rand
	tokens, backlog float64
	order           padding
	reports         []sample // on their way back
	padded          float64  // bytes
}

// send returns the fate of some packets' worth of data.
func (s *simulation) send(packets, loss float64) (t tally) {
	t.sent = int64(packets + s.random.Float64())
	if t.sent > 100 {
		return tally{t.sent, int64(float64(t.sent)*loss + s.random.Float64())}
	}
	for range t.sent {
		if s.random.Float64() < loss {
			t.lost++
		}
	}
	return t
}

func (s *simulation) step(n network) sample {
	dt := tick.Seconds()
	r := sample{elapsed: tick, rtt: s.rtt, udpUp: true, tcpUp: true}
	var padded [overTCP + 1]float64
	padded[s.order.over] = float64(s.order.frames * s.order.size)
	s.padded += padded[s.order.over]
	capacity := n.capacity * dt
	tcpLimit := n.capacity * dt
	if n.proxied && n.tcpLoss > 0 {
		tcpLimit = min(tcpLimit, lossLimitedRate(n.tcpLoss, s.rtt)*dt)
	}
	var pods [overTCP + 1]float64
	if s.verdict == udpFine {
		limit := min(n.capacity, cmp.Or(n.policer, bulk)) * (1 + n.overshoot)
		pods[overUDP] = min(n.demand, limit, lossLimitedRate(n.udpLoss, s.rtt)) * dt
	} else {
		pods[overTCP] = min(n.demand*dt, tcpLimit)
	}

	offered := pods[overUDP] + padded[overUDP]
	passed := offered
	if n.policer > 0 {
		s.tokens = min(s.tokens+n.policer*dt, n.policer)
		passed = min(offered, s.tokens)
		s.tokens -= passed
	}
	s.backlog += padded[overTCP]
	tcpPadding := min(s.backlog, tcpLimit-pods[overTCP])
	congestion := max(1-capacity/(passed+pods[overTCP]+tcpPadding), 0)
	udpLoss := 1 - (1-congestion)*(1-n.udpLoss)
	tcpLoss := 1 - (1-congestion)*(1-n.tcpLoss)
	if offered > 0 {
		udpLoss = 1 - (1-udpLoss)*passed/offered
	}
	tcpPadding *= 1 - congestion
	s.backlog -= tcpPadding

	probes := 6 * dt
	if s.wantsProbes() {
		probes += 2
	}
	r.udp = s.send(pods[overUDP]/maxPadding+probes, udpLoss)
	r.udpBytes = int64(pods[overUDP] * (1 - udpLoss))
	if s.order.over == overUDP {
		frames := s.send(float64(s.order.frames), udpLoss)
		r.udpPadding = tally{frames.sent * int64(s.order.size), frames.lost * int64(s.order.size)}
	}
	r.tcp = s.send((pods[overTCP]+tcpPadding)/maxPadding+probes, tcpLoss)
	if n.proxied {
		r.tcp.lost = 0
	}
	r.tcpBytes = int64(pods[overTCP])
	r.tcpPadding = int64(tcpPadding)
	return r
}

// run returns the times, from its start, at which the verdict changed.
func (s *simulation) run(n network, length time.Duration) (changes []time.Duration) {
	for at := time.Duration(0); at < length; at += tick {
		r := sample{elapsed: tick, rtt: s.rtt, udpUp: true, tcpUp: true}
		before := s.verdict
		s.reports = append(s.reports, s.step(n))
		if len(s.reports) > int(s.rtt/tick) {
			r = s.reports[0]
			s.reports = s.reports[1:]
		}
		s.choice, s.order = s.next(r)
		if s.verdict != before {
			changes = append(changes, at)
		}
	}
	return changes
}

// simulate runs a test at several distances and with several seeds.
func simulate(t *testing.T, name string, test func(*testing.T, *simulation)) {
	for _, rtt := range []time.Duration{time.Millisecond, 80 * time.Millisecond, 800 * time.Millisecond} {
		t.Run(fmt.Sprint(name, " at ", rtt), func(t *testing.T) {
			for seed := range uint64(2) {
				test(t, &simulation{rtt: rtt, random: rand.New(rand.NewPCG(seed, 0))})
			}
		})
	}
}

var (
	clean   = network{capacity: 50 * mbit, demand: bulk, overshoot: 0.001}
	lossy   = network{capacity: 50 * mbit, udpLoss: 0.2, demand: bulk}
	policed = network{capacity: 50 * mbit, policer: mbit, demand: bulk, overshoot: 0.03}
)

func (n network) with(change func(*network)) network {
	change(&n)
	return n
}

func TestBadUDPIsAvoidedUntilItRecovers(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		network
		want avoidReason
	}{
		{"20% loss", lossy, udpLossy},
		{"20% loss without traffic", lossy.with(func(n *network) { n.demand = 0 }), udpLossy},
		{"50% loss without traffic", lossy.with(func(n *network) {
			n.udpLoss = 0.5
			n.demand = 0
		}), udpLossy},
		{"20% loss and 2% over TCP", lossy.with(func(n *network) { n.tcpLoss = 0.02 }), udpLossy},
		{"20% loss on a slow link", lossy.with(func(n *network) { n.capacity = mbit }), udpLossy},
		{"a policer", policed, udpPoliced},
		{"a policer and a proxy", policed.with(func(n *network) { n.proxied = true }), udpPoliced},
		{"a policer and a flood", policed.with(func(n *network) { n.overshoot = 0.3 }), udpPoliced},
		{"a policer and twice its rate", policed.with(func(n *network) { n.overshoot = 1 }), udpPoliced},
		{"a policer of 10 Mbit/s", policed.with(func(n *network) { n.policer = 10 * mbit }), udpPoliced},
	} {
		simulate(t, c.name, func(t *testing.T, s *simulation) {
			s.run(clean.with(func(n *network) {
				n.capacity = c.capacity
				n.demand = 0
			}), 5*time.Second)
			within := 12*time.Second + 40*s.rtt
			changes := s.run(c.network, 5*time.Minute)
			if len(changes) != 1 || changes[0] > within || s.verdict != c.want {
				t.Fatalf("verdict %d after changes at %v, want %d within %s", s.verdict, changes, c.want, within)
			}
			if changes := s.run(c.with(func(n *network) { n.demand = 0 }), 10*time.Minute); len(changes) > 0 {
				t.Fatalf("without traffic, the verdict changed at %v", changes)
			}
			healed := c.with(func(n *network) {
				n.udpLoss = n.tcpLoss
				n.policer = 0
				n.demand = 0
			})
			if changes := s.run(healed, 3*time.Minute); len(changes) != 1 || changes[0] > maxRetest+within {
				t.Fatalf("after the repair, the verdict changed at %v", changes)
			}
		})
	}
}

// Loss that begins during a comparison seems to come with the padding.
func TestRisingLossIsNotCalledAPolicer(t *testing.T) {
	t.Parallel()
	slight := network{capacity: 50 * mbit, udpLoss: 0.02, tcpLoss: 0.02, demand: bulk}
	for onset := time.Second; onset < 20*time.Second; onset += 250 * time.Millisecond {
		s := &simulation{rtt: 80 * time.Millisecond, random: rand.New(rand.NewPCG(1, 0))}
		s.run(slight, onset)
		s.run(lossy, time.Minute)
		if s.verdict != udpLossy {
			t.Errorf("with 20%% loss from %s on, the verdict is %d", onset, s.verdict)
		}
	}
}

// A policer that slows a fast transfer drops what is in flight. That starts a comparison
// while the measured rate is still the old one.
func TestPolicerOfARunningTransferIsAvoidedQuickly(t *testing.T) {
	t.Parallel()
	const within = 10 * time.Second

	for _, policer := range []float64{mbit, 10 * mbit} {
		slowed := policed.with(func(n *network) { n.policer = policer })
		unaware := slowed.with(func(n *network) { n.overshoot = n.capacity / policer })

		for onset := 5 * time.Second; onset < 6*time.Second; onset += 2 * tick {
			s := &simulation{rtt: 80 * time.Millisecond, random: rand.New(rand.NewPCG(1, 0))}
			s.run(clean, onset)
			s.run(unaware, 500*time.Millisecond)

			changes := s.run(slowed, time.Minute)
			if len(changes) != 1 || changes[0] > within || s.verdict != udpPoliced {
				t.Errorf("with %.0f Mbit/s from %s on, the verdict is %d after changes at %v",
					policer/mbit, onset, s.verdict, changes)
			}
		}
	}
}

func TestUDPStaysUnlessTCPIsBetter(t *testing.T) {
	t.Parallel()
	alike := func(loss float64, proxied bool) network {
		return network{capacity: 50 * mbit, udpLoss: loss, tcpLoss: loss, proxied: proxied, demand: bulk}
	}
	for name, n := range map[string]network{
		"no loss":                      clean,
		"2% loss on both":              alike(0.02, false),
		"2% loss on both, and a proxy": alike(0.02, true),
		"5% loss on both":              alike(0.05, false),
		"5% loss on both, and a proxy": alike(0.05, true),
		"20% loss on both":             alike(0.2, false),
		"a saturated link":             {capacity: 50 * mbit, demand: bulk, overshoot: 0.03},
		"a saturated 10 Mbit/s link":   {capacity: 10 * mbit, demand: bulk, overshoot: 0.03},
		"a saturated 1 Mbit/s link":    {capacity: mbit, demand: bulk, overshoot: 0.15},
		"a flood":                      {capacity: 10 * mbit, demand: bulk, overshoot: 1},
		"a policer with room to spare": policed.with(func(n *network) { n.demand = mbit / 2 }),
	} {
		simulate(t, name, func(t *testing.T, s *simulation) {
			const length = 15 * time.Minute
			if changes := s.run(n, length); len(changes) > 0 {
				t.Fatalf("the verdict changed at %v", changes)
			}
			limit := (0.5 + s.rtt.Seconds()) * mbit // Slow start makes a distant test longer.
			if rate := s.padded / length.Seconds(); rate > limit || (n == clean && rate > 0) {
				t.Errorf("the padding averages %.2f Mbit/s", rate/mbit)
			}
		})
	}
}

func TestUDPReturnsWhenTCPIsNoBetter(t *testing.T) {
	t.Parallel()
	for name, n := range map[string]network{
		"the same loss": lossy.with(func(n *network) { n.tcpLoss = n.udpLoss }),
		"a slower link": {capacity: mbit, demand: mbit / 4},
	} {
		simulate(t, name, func(t *testing.T, s *simulation) {
			s.run(lossy, 40*time.Second)
			if changes := s.run(n, 10*time.Minute); len(changes) != 1 || s.verdict != udpFine {
				t.Fatalf("verdict %d after changes at %v", s.verdict, changes)
			}
		})
	}
}

// The worst case: UDP passes every test, and fails as soon as it has traffic.
func TestFlappingBacksOff(t *testing.T) {
	t.Parallel()
	simulate(t, "loss", func(t *testing.T, s *simulation) {
		var changes int
		for range time.Hour / time.Second {
			n := lossy
			if s.verdict != udpFine {
				n = clean.with(func(n *network) { n.demand = mbit })
			}
			changes += len(s.run(n, time.Second))
		}
		if changes < 4 || changes > 26 {
			t.Fatalf("the verdict changed %d times in an hour", changes)
		}
	})
}

func TestVerdictsArePassedOnOnce(t *testing.T) {
	link := func(v avoidReason, relayed, up bool) *path {
		p := &path{ctx: t.Context()}
		p.up.Store(up)
		p.meter.heard.Store(&wire.PingBody{Verdict: uint8(v), Relayed: relayed, Loss: 2000})
		return p
	}
	for name, c := range map[string]struct {
		link         *path
		acts, passes avoidReason
	}{
		"a hub's own":    {link(udpPoliced, false, true), udpPoliced, udpPoliced},
		"a relayed one":  {link(udpLossy, true, true), udpLossy, udpFine},
		"a dead hub's":   {link(udpLossy, false, false), udpFine, udpFine},
		"none heard yet": {&path{ctx: t.Context()}, udpFine, udpFine},
	} {
		announce, all := combine(quality{}, []*path{c.link})
		if all.verdict != c.acts || avoidReason(announce.Verdict) != c.passes || announce.Relayed != (c.passes != udpFine) {
			t.Errorf("%s: acts on %+v and announces %+v", name, all, announce)
		}
	}
}

func TestReachEncoding(t *testing.T) {
	want := reach{class: classTCP, rtt: 80 * time.Millisecond, udp: quality{udpPoliced, 7000}}
	b := appendReach(nil, 7, want)
	if got := parseReaches(b)[7]; got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	// The main entry comes last, and TCP is 1.
	if last := string(b[len(b)-reachSize:]); len(b)%reachSize != 0 || last != "\x07\x01\x03\x20" {
		t.Errorf("the entries are %x", b)
	}
}
