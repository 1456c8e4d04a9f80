package native

import (
	"math/rand/v2"
	"net/netip"
	"slices"

	"causeway/datapath"
)

const (
	// maxSamples, spreadProbes and podProbes limit a path's new flow probes in each round.
	maxSamples   = 16
	spreadProbes = 4
	podProbes    = 8
	// spreadRounds outlasts the pause between a stalled connection's first retransmissions.
	spreadRounds = 5
	firstDynamic = 49152 // RFC 6335
)

// flowProbe has the protocol, source and ports of a pod's packet, or else its destination.
type flowProbe struct {
	datapath.NativeFlow
	// pod, if set, replaces the other node's pod-side address.
	pod     netip.Addr
	carrier datapath.NativeCarrier
	token   uint64
	lost    int
}

// flowProbes finds the faults that affect only some flows of a path: an ACL for some ports
// or pods, or a failed member of an ECMP group or a bond. A probe is repeated unchanged
// until it is answered, so it keeps hitting the same fault, also after the fallback. A
// probe has the source and ports of sampled traffic, or a random source in the pod CIDR, or
// goes to an announced pod IP. The pod never sees it.
type flowProbes struct {
	// samples is a uniform choice of the seen ones since the last round.
	samples []flowProbe
	seen    int
	// spread counts down the rounds with random probes.
	spread int
	// turn is the index of the other node's pod that was probed last.
	turn       int
	unanswered []flowProbe
}

func (f *flowProbes) sample(m datapath.NativeMessage) {
	f.seen++
	f.spread = spreadRounds
	probe := flowProbe{NativeFlow: m.Flow, carrier: m.Carrier, token: rand.Uint64()}
	if len(f.samples) < maxSamples {
		f.samples = append(f.samples, probe)
	} else if i := rand.IntN(f.seen); i < maxSamples {
		f.samples[i] = probe
	}
}

// next returns a round's probes. pods is this node's pod CIDR, and targets has the other
// node's pods that may be probed.
func (f *flowProbes) next(pods netip.Prefix, targets []netip.Addr) []flowProbe {
	// An ACL for a deleted pod must not keep the path down.
	f.unanswered = slices.DeleteFunc(f.unanswered, func(p flowProbe) bool {
		return p.pod.IsValid() && !slices.Contains(targets, p.pod)
	})

	if f.spread > 0 && f.failed() == nil {
		f.unanswered = append(f.unanswered, f.samples...)
		for range spreadProbes {
			flow := datapath.NativeFlow{Source: randomSource(pods)}
			f.unanswered = append(f.unanswered, flowProbe{NativeFlow: flow, token: rand.Uint64()})
		}
		for range min(podProbes, len(targets)) {
			f.turn = (f.turn + 1) % len(targets)
			f.unanswered = append(f.unanswered, flowProbe{pod: targets[f.turn], token: rand.Uint64()})
		}
	}

	f.samples = f.samples[:0]
	f.seen = 0
	f.spread = max(f.spread-1, 0)
	return f.unanswered
}

// randomSource varies the IP too, because some routers hash no ports.
func randomSource(pods netip.Prefix) netip.AddrPort {
	ip := pods.Masked().Addr().AsSlice()
	ip[len(ip)-1] |= byte(1 + rand.IntN(max(1<<min(8*len(ip)-pods.Bits(), 8)-2, 1)))
	addr, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(addr, uint16(firstDynamic+rand.IntN(1<<16-firstDynamic)))
}

func (f *flowProbes) answer(token uint64) {
	f.unanswered = slices.DeleteFunc(f.unanswered, func(p flowProbe) bool { return p.token == token })
}

// endRound counts the losses. Once a probe has failed, it alone is repeated.
func (f *flowProbes) endRound() {
	for i := range f.unanswered {
		f.unanswered[i].lost++
	}
	if f.failed() != nil {
		f.unanswered = f.unanswered[:1]
	}
}

// failed returns the oldest probe if it has been lost too often.
func (f *flowProbes) failed() *flowProbe {
	if len(f.unanswered) == 0 || f.unanswered[0].lost < threshold {
		return nil
	}
	return &f.unanswered[0]
}
