package sim

import (
	"math"
	"math/rand/v2"
	"time"

	"causeway/clustermesh/gossip"
)

// Wire sizes in bytes of real members' messages, including IPv4 and UDP
// headers, encryption and label. TestModelAgreesWithRealMembers checks them.
const (
	pingBytes     = 164                           // also an indirect ping request
	ackBytes      = 195                           // with a network coordinate
	stateBytes    = 123                           // per member in a push/pull sync
	exchangeBytes = 40                            // overhead per side of a push/pull sync
	updateBytes   = 100                           // one verdict or delta, not counting a signature
	packetBytes   = headerBytes + 1 + 12 + 16 + 6 // overhead of an update sent alone: version, nonce, tag, label
	tcpPingBytes  = 300
	echoBytes     = 50 + 20 + 8 + 24 // in the tunnel, with its headers
)

// traffic is a member's steady-state send rate, per second.
type traffic struct{ packets, bytes float64 }

// idle returns a member's traffic in one pool.
func (m poolModel) idle() traffic {
	probes := 1 / m.ProbeInterval.Seconds()
	got := 1 - m.loss
	indirect := probes * (1 - got*got) // after a failed direct probe
	helpers := float64(min(indirectChecks, max(0, m.members-2)))
	// Each helper gets a request. A request that arrives becomes a ping, and an
	// ack that arrives is relayed. A helper without an ack sends a NACK.
	pings := probes + indirect*helpers*(1+got)
	acks := probes*got + indirect*helpers*got*(got+1)
	exchanges := 1 / m.pushPull().Seconds() // one of its own and, on average, one of another member's
	state := 2 * exchanges * (exchangeBytes + stateBytes*float64(m.members))
	return traffic{
		packets: pings + acks,
		bytes:   pings*pingBytes + acks*ackBytes + indirect*tcpPingBytes + state,
	}
}

// perChange returns how many bytes a member sends for one change that reaches
// everyone.
func (m poolModel) perChange() float64 {
	alone := float64(m.fanout()) / m.perTick() // fraction of copies; the rest piggyback on probes and acks
	return float64(m.retransmitLimit()) * (updateBytes + alone*packetBytes)
}

// suspicions returns how often a live member is suspected, per second. It
// receives as many probes as one member sends. A probe fails if the direct
// probe, all indirect probes and the TCP probe fail.
func (m poolModel) suspicions() float64 {
	got := 1 - m.loss
	direct := 1 - math.Pow(got, 2)
	helped := math.Pow(1-math.Pow(got, 4), float64(min(indirectChecks, max(0, m.members-2))))
	tcp := 1 - math.Pow(got, 4) // SYN, SYN-ACK, ping, ack; retransmissions arrive too late
	return direct * helped * tcp / m.ProbeInterval.Seconds()
}

// lateRefutation returns the probability that some member declares a live
// suspect dead before it receives the refutation.
func (m poolModel) lateRefutation(r *rand.Rand) float64 {
	heard := spread(r, m, []seed{{0, 1}})
	victim := 1
	if m.live > 2 {
		victim += r.IntN(m.live - 1)
	}
	at := heard.at(min(victim, m.live-1))
	m.exhaust = true
	refuted := spread(r, m, []seed{{at, 1}})
	right := 1.0
	for _, s := range heard.delayed(steps(m.suspicion())) {
		right *= math.Pow(1-refuted.unaware(s.at, m.live), float64(s.members))
	}
	return 1 - right
}

// unanswered returns the probability of losing the minimum number of echoes
// that a verdict on a live node requires. The two watchers' round trips are
// lost independently.
func (m poolModel) unanswered(t gossip.Timing) float64 {
	echoes := t.Echoes
	if m.live > 2 {
		echoes += t.OtherEchoes
	}
	return math.Pow(1-(1-m.loss)*(1-m.loss), float64(echoes))
}

const (
	hour = float64(time.Hour / time.Second)
	day  = 24 * hour
)
