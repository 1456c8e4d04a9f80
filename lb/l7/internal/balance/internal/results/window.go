package results

import (
	"math"
	"slices"
	"time"
)

const (
	// A failure is a timeout if it takes this long, and longer than the successes.
	minTimeout = 100 * time.Millisecond
	// The window closes at a timeout, if the recent requests have used overloadLevel of
	// the time that their clients allow for a queue.
	overloadLevel = 0.6
	// It then keeps the queue at a level between these.
	minLevel, maxLevel = 0.4, 0.8
	// gain is the fraction by which a queue changes the size in a round trip, at most.
	gain = 0.5
	// minWindow lets hundreds of nodes share a small cluster.
	minWindow = 1.0 / 32
	// The window opens again once it has turned nothing away for openAfter.
	// It counts as a limit for limitingTime.
	openAfter, limitingTime = 30 * time.Second, 10 * time.Second
	// A cluster that serves nothing for hopeless times the patience has more than a queue.
	hopeless = 12
	// rateTime is about the period behind the rate of successes.
	rateTime = 2 * time.Second
)

// window limits the moved requests that await a cluster's answer, once it has let some
// time out in a queue. With more, that cluster would spend its time on requests whose
// clients have left, and serve none.
//
// The size follows the latency, so that the queue is neither empty nor too long. As in
// TCP, fewer requests enter as soon as the queue grows, so nodes need not coordinate.
//
// If the cluster also works off requests whose clients have left, that backlog takes about one
// timeout for each multiple of its capacity that it was offered. Nodes return to the configured
// cluster once the standby's success rate is hardly higher than that cluster's.
type window struct {
	// size is 0 while there is no limit. Below 1, single requests are sent with pauses.
	size float64
	// first is the size with which it has closed.
	first float64
	// closed is when the limit began, and refused when it last turned a request away.
	closed, refused time.Time
	// sent has the start of each request that awaits its answer, in order.
	sent []time.Time
	// next is the end of the pause.
	next time.Time
	// level is the target latency, as a fraction of the way from fastest to patience.
	level float64

	// patience is the time after which requests time out. recent is the moving average of
	// all latencies, and served that of the successes.
	patience, fastest, recent, served time.Duration
	// timeouts is their moving share.
	timeouts float64
	// rate is that of the successes per second, as of the latest one at rated.
	rate  float64
	rated time.Time
}

// isFull reports whether the window turns a request away.
func (w *window) isFull(now time.Time) bool {
	if w.size == 0 {
		return false
	}

	// Some requests never have a result, such as quiet watches.
	for len(w.sent) > 0 && now.Sub(w.sent[0]) > w.patience+w.patience/4 {
		w.sent = w.sent[1:]
	}

	if float64(len(w.sent)) >= max(math.Round(w.size), 1) || now.Before(w.next) {
		w.refused = now
		return true
	}

	if now.Sub(w.refused) > openAfter {
		w.size = 0
		w.sent = nil
	}
	return false
}

// isLimiting reports whether the window has just turned requests away.
func (w *window) isLimiting(now time.Time) bool {
	return w.size > 0 && now.Sub(w.refused) < limitingTime
}

// admit records that a request goes to the cluster.
func (w *window) admit(r *Request, now time.Time) {
	// A retry may never be sent.
	if w.size == 0 || r.Retry {
		return
	}

	w.sent = append(w.sent, now)
	if w.size < 1 {
		w.next = now.Add(time.Duration(float64(w.target()) / w.size))
	}
}

// release frees the place of a request, which was admitted just after it began.
func (w *window) release(began time.Time) {
	i, _ := slices.BinarySearchFunc(w.sent, began, time.Time.Compare)
	if i < len(w.sent) && !began.Before(w.closed) {
		w.sent = slices.Delete(w.sent, i, i+1)
	}
}

// record takes a result. It reports whether that is a timeout which a smaller window
// may prevent, and so no reason to give up the cluster.
func (w *window) record(r *Report, now time.Time) (handled bool) {
	took := now.Sub(r.Began)
	timedOut := w.isTimeout(r, took)
	if r.Result != Served && !timedOut {
		return false // Errors are often fast, and say nothing about the queue.
	}
	w.observe(took, timedOut, now)

	switch {
	case w.size == 0 && timedOut && w.isOverloaded():
		w.close(now)
	case w.size > 0 && !r.Began.Before(w.closed):
		w.resize(took, timedOut, now)
	}
	return timedOut && w.size > 0 && now.Sub(w.rated) < max(openAfter, hopeless*w.patience)
}

func (w *window) isTimeout(r *Report, took time.Duration) bool {
	slow := took >= minTimeout && took >= w.served
	return slow && (r.Result == Abandoned || (r.Result == Failed && took >= 2*w.fastest))
}

func (w *window) observe(took time.Duration, timedOut bool, now time.Time) {
	w.recent += (took - w.recent) / 4
	w.timeouts -= w.timeouts / 8

	if timedOut {
		w.timeouts += 1.0 / 8
		if w.patience == 0 {
			w.patience = took
		}
		w.patience += (took - w.patience) / 4
		return
	}

	if w.fastest == 0 || took < w.fastest {
		w.fastest = took
	}

	w.served += (took - w.served) / 8
	w.rate = w.rate*math.Exp(-float64(now.Sub(w.rated))/float64(rateTime)) + 1/rateTime.Seconds()
	w.rated = now
}

// isOverloaded tells a queue from the odd request that hangs.
func (w *window) isOverloaded() bool {
	const twoOfFew = 0.2
	return w.fastest > 0 && w.timeouts >= twoOfFew && w.recent >= w.latencyAt(overloadLevel)
}

// close begins the limit, with the size at which the cluster's rate meets the target.
func (w *window) close(now time.Time) {
	w.closed = now
	w.refused = now
	w.level = minLevel
	w.size = max(w.rate*w.target().Seconds(), minWindow)
	w.first = w.size
}

func (w *window) resize(took time.Duration, timedOut bool, now time.Time) {
	target := w.target()
	slack := max(float64(target-took)/float64(target), -1)

	// The latency may have other causes than the queue. So a higher one is accepted for
	// as long as nothing times out.
	switch {
	case timedOut:
		slack = -1
		w.level = max(w.level-0.1, minLevel)
	case slack < 0:
		w.level = min(w.level+0.005, maxLevel)
	}

	// A window that is not used says nothing about a larger one.
	unused := now.Sub(w.refused) > w.patience && 2*float64(len(w.sent)+1) < w.size
	if slack > 0 && unused {
		return
	}

	// It grows more slowly than it shrinks, because the effect shows only a round trip later.
	// But after a backlog, it doubles as in TCP's slow start.
	step := gain * min(slack, slack/2)
	if queueIsEmpty := took < w.latencyAt(w.level/4); queueIsEmpty && w.size < w.first/2 {
		step = 1
	}

	// A cluster may take long to work off requests whose clients have left, and the window
	// must stay large enough to notice the end of that.
	floor := min(max(w.first/8, minWindow), 1)
	w.size = max(w.size+step*min(w.size, 1), floor)
}

func (w *window) target() time.Duration { return w.latencyAt(w.level) }

func (w *window) latencyAt(level float64) time.Duration {
	return max(w.fastest+time.Duration(level*float64(w.patience-w.fastest)), 1)
}
