package relay

import (
	"math"
	"time"
)

// The choice between UDP and TCP, for the traffic from one hub to one peer.
//
// Loss alone cannot decide it. To a sender that backs off, a UDP policer, a
// saturated link and a path that loses 2% of all packets look alike, and an idle
// policer loses nothing. Loss therefore only starts a comparison, which sends
// padding at several times the current rate: first over TCP, whose congestion
// control keeps that harmless, and then over UDP. Traffic moves if TCP carries
// the rate and UDP does not. It returns when UDP carries the same rate.

// Rates are in bytes per second.
const mbit = 125_000

const (
	// A comparison runs at headroom times the current rate, within these limits.
	// It is skipped if that is not at least twice the current rate.
	headroom                 = 3
	minTestRate, maxTestRate = 4 * mbit, 25 * mbit
	// lightTestRate is for heavy loss on a link that has no such headroom.
	lightTestRate = mbit / 4
	// UDP that delivers fastRate is good enough, whatever it loses.
	fastRate = 100 * mbit

	// UDP is avoided once a test loses leaveLoss, and until one loses less than returnLoss.
	// The limits rise to 4 and 1.5 times TCP's loss, if that is more. TCP's loss is the share
	// of its retransmissions or, if higher, of its round trips with segments out of order.
	leaveLoss, returnLoss = 0.10, 0.06
	// During a test, a policer that limits the current rate drops at least half of the share
	// that it passed before. Less than policerLoss may be random loss that has just begun.
	policerLoss = 0.35

	udpTestTime = 2 * time.Second
	// maxPadding is the size of a padding frame that fits IPv6's minimum MTU, so
	// that an MTU black hole does not count as loss.
	maxPadding = 1200

	// The pause after a comparison that kept UDP doubles from firstPause up to a
	// limit, and starts over once there has been no loss for calmAfter.
	firstPause, maxHeavyPause, maxPause = 5 * time.Second, time.Minute, 5 * time.Minute
	calmAfter                           = 2 * time.Minute
	// The time between tests of avoided UDP doubles from firstPause to maxRetest.
	// If UDP fails within stableAfter of a return, it starts at twice the length
	// of last time, up to stableAfter.
	maxRetest, stableAfter = time.Minute, 10 * time.Minute
	// Every compareEvery-th of those tests includes TCP, which may have got worse.
	compareEvery = 5
)

// avoidReason is the reason to avoid UDP. Its values are part of the protocol.
type avoidReason uint8

const (
	udpFine avoidReason = iota
	udpLossy
	udpPoliced
)

// tally counts packets. Reordering can make lost negative for a moment.
type tally struct{ sent, lost int64 }

func (t tally) plus(u tally) tally { return tally{t.sent + u.sent, t.lost + u.lost} }

func (t tally) loss() float64 { return min(max(float64(t.lost), 0)/max(float64(t.sent), 1), 1) }

// sample is what a hub has learned about its links to a peer since the last one.
type sample struct {
	elapsed, rtt time.Duration
	// udpUp and tcpUp are true if there is a working link that can be tested.
	udpUp, tcpUp bool
	// udp counts frames other than padding, and udpBytes is the pod traffic that
	// arrived.
	udp      tally
	udpBytes int64
	// udpPadding counts bytes.
	udpPadding tally
	// tcp counts segments. The other two are the bytes that arrived.
	tcp                  tally
	tcpBytes, tcpPadding int64
}

// padding is an order to send frames of one size during the next tick.
type padding struct {
	over         kind
	frames, size int
}

type phase uint8

const (
	watching phase = iota
	testingTCP
	testingUDP
)

// choice is the state of the decision. The zero value uses UDP.
type choice struct {
	now     time.Duration
	verdict avoidReason
	// testLoss is the loss behind the verdict.
	testLoss float64

	history history
	backoff [heavyLoss + 1]backoff
	// troubledAt is the time of the last suspicion or test.
	troubledAt time.Duration

	phase phase
	test  test
	// These describe the comparison in progress or, with a verdict, the last one:
	// its cause, UDP's rate before it and its loss without padding, the rate that
	// TCP carried, and TCP's loss.
	cause         suspicion
	udpRate, rate float64
	baseline      tally
	tcpLoss       float64

	// retestAt is the time of the next test of avoided UDP, and retests the
	// number of those so far. flaps counts the returns that did not last.
	retestAt, returnedAt time.Duration
	retests, flaps       int
}

// backoff spaces the comparisons for one level of suspicion.
type backoff struct {
	notBefore time.Duration
	tries     int
}

// test is the progress of sending padding over one transport.
type test struct {
	began time.Duration
	// credit is the padding that is due, in bytes.
	credit float64

	// Over TCP: the padding in flight and recently delivered, the segments, and
	// the bytes delivered in this interval and the one before.
	inFlight, recent    float64
	segments            tally
	intervals           int
	delivered, previous float64

	// Over UDP: the bytes reported, and those since the first loss.
	reported, sinceLoss tally
}

// next returns the state after a sample, and the padding to send.
func (c choice) next(s sample) (choice, padding) {
	c.now += s.elapsed
	var completed bool
	c.history, completed = c.history.add(s)
	switch {
	case c.gainedHeadroom():
		c.compare()
	case c.phase == testingTCP:
		c.continueTCP(s)
	case c.phase == testingUDP:
		c.continueUDP(s)
	case c.verdict != udpFine:
		c.retest(s)
	case completed:
		c.watch(s)
	}
	order := c.pad(s)
	return c, order
}

// loss returns UDP's loss. That of an avoided link is the last test's, because
// it has no traffic.
func (c *choice) loss() float64 {
	if c.verdict != udpFine {
		return c.testLoss
	}
	return c.history.loss()
}

// wantsProbes reports whether UDP should be probed on every tick: during a test,
// and while an idle link may have heavy loss but has too few probes to tell.
func (c *choice) wantsProbes() bool {
	return c.phase != watching ||
		(c.verdict == udpFine && c.now >= c.backoff[heavyLoss].notBefore && c.history.loss() >= leaveLoss)
}

func doubled(d time.Duration, times int, limit time.Duration) time.Duration {
	return min(d<<min(times, 16), limit)
}

// watch starts a comparison if the loss calls for one.
func (c *choice) watch(s sample) {
	cause := c.history.suspect(s.rtt)
	if cause == noLoss {
		return
	}
	if c.now-c.troubledAt > calmAfter {
		clear(c.backoff[:])
	}
	c.troubledAt = c.now
	if c.now >= c.backoff[cause].notBefore && s.udpUp && s.tcpUp {
		c.cause = cause
		c.compare()
	}
}

// compare starts a comparison that suits the current rate, if there is one.
func (c *choice) compare() {
	c.udpRate = c.history.rate()
	switch {
	case 2*c.udpRate <= maxTestRate:
		c.startTCP(min(max(headroom*c.udpRate, minTestRate), maxTestRate))
	case c.cause == heavyLoss && c.udpRate < fastRate:
		c.startTCP(lightTestRate)
	case c.phase != watching:
		c.conclude(udpFine)
	}
}

// gainedHeadroom reports whether the traffic has slowed so much since a light comparison
// began that a full one is possible. A policer does that, and would pass the light one.
func (c *choice) gainedHeadroom() bool {
	if c.phase == watching || c.verdict != udpFine || 2*c.udpRate <= maxTestRate {
		return false
	}

	// It must have halved, or a rate near the limit would restart the comparison forever.
	return 2*c.history.rate() <= min(maxTestRate, c.udpRate)
}

// retest starts a test of avoided UDP when one is due.
func (c *choice) retest(s sample) {
	if c.now < c.retestAt || !s.udpUp {
		return
	}
	c.retests++
	if c.retests%compareEvery == 0 && s.tcpUp {
		c.startTCP(c.rate)
	} else {
		c.startUDP()
	}
}

func (c *choice) startUDP() {
	c.phase = testingUDP
	c.test = test{began: c.now}
}

func (c *choice) startTCP(rate float64) {
	c.phase = testingTCP
	c.test = test{began: c.now, inFlight: c.test.inFlight, recent: c.test.recent}
	c.rate = rate
	c.baseline = tally{}
}

// continueTCP ends the test once an interval reaches the rate, or is no faster
// than the last. Several are needed for slow start.
func (c *choice) continueTCP(s sample) {
	const minInterval, maxIntervals, minSegments = 750 * time.Millisecond, 6, 100
	t := &c.test
	c.baseline, t.segments = c.baseline.plus(s.udp), t.segments.plus(s.tcp)
	t.delivered += float64(s.tcpBytes + s.tcpPadding)
	t.inFlight = max(t.inFlight-float64(s.tcpPadding), 0)
	t.recent = t.recent*math.Exp(-float64(s.elapsed)/float64(s.rtt+2*tick)) + float64(s.tcpPadding)
	interval := c.now - t.began
	if interval < max(minInterval, 3*s.rtt) {
		return
	}
	light := c.rate == lightTestRate
	t.intervals++
	if t.intervals == 1 && light {
		t.segments = tally{}
		c.baseline = tally{} // A faster test may have congested the path.
	}
	switch carried := t.delivered >= c.rate*interval.Seconds(); {
	case c.verdict == udpFine && !light && 2*c.history.rate() > c.rate: // The traffic has grown.
		c.compare()
	case carried && (t.segments.sent >= minSegments || t.intervals >= maxIntervals):
		c.tcpLoss = t.segments.loss()
		c.startUDP()
	case carried || (t.intervals < maxIntervals && t.delivered > 1.25*t.previous):
		t.began = c.now
		t.previous = t.delivered
		t.delivered = 0
	case !light && (c.cause == heavyLoss || c.verdict != udpFine):
		c.startTCP(lightTestRate)
	default:
		c.conclude(udpFine)
	}
}

// udpTestRate is the rate at which UDP is tested. To return, it must also carry
// the traffic that it had when it was left.
func (c *choice) udpTestRate() float64 {
	if c.verdict == udpFine {
		return c.rate
	}
	return max(c.rate, min(c.udpRate, maxTestRate))
}

// continueUDP ends the test as soon as the outcome is certain, because the
// padding competes with other traffic for a policer's tokens.
func (c *choice) continueUDP(s sample) {
	t := &c.test
	t.reported = t.reported.plus(s.udpPadding)
	if t.reported.lost > 0 {
		t.sinceLoss = t.sinceLoss.plus(s.udpPadding)
	}
	limit := max(leaveLoss, 4*c.tcpLoss)
	if c.verdict != udpFine {
		limit = max(returnLoss, 1.5*c.tcpLoss)
	}
	planned := c.udpTestRate() * udpTestTime.Seconds()
	switch {
	case float64(t.reported.lost) >= limit*planned:
	case c.now-t.began < udpTestTime+s.rtt+4*tick:
		return
	case float64(t.reported.sent) < planned/2: // The link failed, or this process stalled.
		c.conclude(c.verdict)
		return
	case t.reported.loss() < limit:
		c.conclude(udpFine)
		return
	}
	// A policer passes everything until its bucket is empty.
	c.testLoss = t.sinceLoss.loss()
	switch {
	case c.verdict != udpFine:
		c.conclude(c.verdict)
	case 1-c.testLoss < (1-policerLoss)*(1-c.baseline.loss()):
		c.conclude(udpPoliced)
	default:
		c.conclude(udpLossy)
	}
}

// conclude ends a test and schedules the next.
func (c *choice) conclude(v avoidReason) {
	switch b := &c.backoff[c.cause]; {
	case v == udpFine && c.verdict == udpFine:
		limit := maxPause
		if c.cause == heavyLoss {
			limit = maxHeavyPause
		}
		*b = backoff{notBefore: c.now + doubled(firstPause, b.tries, limit), tries: b.tries + 1}
	case v == udpFine:
		c.returnedAt = c.now
		c.backoff = [len(c.backoff)]backoff{}
		c.history = history{}
	case c.verdict == udpFine:
		c.flaps++
		if c.returnedAt == 0 || c.now-c.returnedAt > stableAfter {
			c.flaps = 0
		}
		c.retests, c.retestAt = 0, c.now+doubled(firstPause, c.flaps, stableAfter)
	default:
		c.retestAt = c.now + doubled(firstPause, c.flaps+c.retests, maxRetest)
	}
	c.phase = watching
	c.test = test{}
	c.verdict = v
	c.troubledAt = c.now
	c.history.undisturbed = -1
}

// pad returns the padding for the next tick.
func (c *choice) pad(s sample) padding {
	t := &c.test
	order := padding{over: overUDP}
	var rate float64
	switch {
	case c.phase == testingTCP:
		order.over = overTCP
		rate = 1.25 * c.rate
	case c.phase == testingUDP && c.now-t.began < udpTestTime:
		rate = c.udpTestRate()
	default:
		return padding{}
	}
	// A slow test has smaller frames, so that there are enough to count.
	const minFramesPerSecond = 200
	order.size = int(min(rate/minFramesPerSecond, maxPadding))
	t.credit += rate * min(s.elapsed, 2*tick).Seconds()
	if order.over == overTCP {
		// The window grows as in slow start. It keeps the padding from filling the
		// buffers of a slow path, including those of proxies.
		const initialWindow = 16 << 10
		t.credit = max(min(t.credit, initialWindow+2*t.recent-t.inFlight), 0)
	}
	order.frames = int(t.credit) / order.size
	t.credit -= float64(order.frames * order.size)
	t.inFlight += float64(order.frames * order.size)
	return order
}
