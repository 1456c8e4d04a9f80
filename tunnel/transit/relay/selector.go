package relay

import (
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/tunnel/transit/internal/wire"
)

// quality is what is known about UDP between two clusters.
type quality struct {
	verdict avoidReason
	loss    wire.Fraction
}

// worse prefers a verdict, and then the higher loss.
func (q quality) worse(r quality) quality {
	if r.verdict > q.verdict || (r.verdict == q.verdict && r.loss > q.loss) {
		return r
	}
	return q
}

// selector applies a choice to a peer's links. Hubs share their verdicts, so that
// all traffic between the two clusters moves together. It would otherwise go to
// the next hub that still uses UDP, and meet the same policer.
type selector struct {
	// avoidUDP is true if any hub has a verdict.
	avoidUDP atomic.Bool
	// announced has the fields of the next ping that describe the quality.
	announced atomic.Pointer[wire.PingBody]

	// The rest is only for the hub's ticker.
	choice   choice
	lastTick time.Time
	// quality includes the other hubs' reports, and testLinks has the links that are
	// probed on every tick and get the padding.
	quality   quality
	testLinks [overTCP + 1]*path
}

// selectTransport advances the choice, and reports whether there is a new verdict
// to tell the peer.
func (p *peer) selectTransport(now time.Time, links []*path) (changed bool) {
	s := &p.selector
	measured, candidates := measure(links)
	if !s.lastTick.IsZero() {
		measured.elapsed = now.Sub(s.lastTick)
	}
	var order padding
	s.choice, order = s.choice.next(measured)
	s.lastTick = now
	for k, link := range s.testLinks {
		if !s.choice.wantsProbes() || (kind(k) == overTCP && s.choice.phase != testingTCP) {
			s.testLinks[k] = nil
		} else if link == nil || !link.working() {
			s.testLinks[k] = candidates[k]
		}
	}
	if link := s.testLinks[order.over]; link != nil && order.frames > 0 {
		p.hub.tasks.Go(func() { link.pad(order) })
	}
	announce, all := combine(quality{s.choice.verdict, wire.FractionOf(s.choice.loss())}, links)
	if all.verdict != s.quality.verdict && all.verdict != udpFine {
		p.hub.log.Warn("avoiding UDP to a peer", "peer", p.cluster, "reason", all.describe())
	}
	s.quality = all
	s.avoidUDP.Store(all.verdict != udpFine)
	return s.announced.Swap(&announce).Verdict != announce.Verdict
}

// measure collects the links' reports. candidates has the link of each transport
// to test: over UDP, the one that loses most.
func measure(links []*path) (s sample, candidates [overTCP + 1]*path) {
	const decay = 0.99 // per tick
	for _, link := range links {
		if link.kind == forStreams {
			continue
		}
		news, reports := link.meter.take()
		if tcp, ok := link.carrier.(*tcpCarrier); ok {
			// Behind a proxy, only the receiver may see the loss.
			segments := tcp.socket.takeSegments()
			s.tcp = s.tcp.plus(tally{segments.sent, max(segments.lost, news.gaps)})
			s.tcpBytes += news.bytes
			s.tcpPadding += news.padding.sent - news.padding.lost
		} else {
			s.udp, s.udpPadding = s.udp.plus(news.frames), s.udpPadding.plus(news.padding)
			s.udpBytes += news.bytes
			lost := float64(news.frames.lost) + float64(news.padding.lost)/maxPadding
			link.meter.recentLoss = decay*link.meter.recentLoss + lost
		}
		best := &candidates[link.kind]
		if reports && link.working() && (*best == nil || link.meter.recentLoss > (*best).meter.recentLoss) {
			*best = link
		}
	}
	s.udpUp = candidates[overUDP] != nil
	s.tcpUp = candidates[overTCP] != nil
	for _, link := range candidates {
		if link != nil {
			s.rtt = max(s.rtt, link.roundTrip())
		}
	}
	return s, candidates
}

// combine adds the reports of the peer's hubs to this hub's own. A verdict is
// passed on once, which reaches the other hubs of its cluster and cannot loop.
func combine(own quality, links []*path) (announce wire.PingBody, all quality) {
	all = own
	passOn := quality{}
	for _, link := range links {
		heard := link.meter.heard.Load()
		if heard == nil || !link.working() {
			continue
		}
		theirs := quality{min(avoidReason(heard.Verdict), udpPoliced), heard.Loss}
		all = all.worse(theirs)
		if !heard.Relayed {
			passOn = passOn.worse(theirs)
		}
	}
	if own.verdict == udpFine && passOn.verdict != udpFine {
		return wire.PingBody{Verdict: uint8(passOn.verdict), Relayed: true, Loss: passOn.loss}, all
	}
	return wire.PingBody{Verdict: uint8(own.verdict), Loss: own.loss}, all
}

// pad spreads an order over a tick, because bursts would overflow queues that the
// rate itself does not.
func (p *path) pad(order padding) {
	const step = 2 * time.Millisecond
	began := time.Now()
	buf := make([]byte, wire.MaxRun)
	for sent := 0; sent < order.frames && wait.Sleep(p.ctx, step); {
		due := min(order.frames*int(time.Since(began))/int(tick), order.frames)
		if n := min(due-sent, len(buf)/order.size); n > 0 {
			_ = p.send(wire.Header{Kind: wire.Padding}, wire.Run{Bytes: buf[:n*order.size], Size: order.size})
			sent += n
		}
	}
}
