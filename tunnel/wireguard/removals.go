package wireguard

import (
	"cmp"
	"math"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/tunnel/upkeep"
)

// The kernel removes a peer under its global network lock (RTNL), which every new pod needs
// too. It waits there for RCU, and for encryption queues that a stream keeps full. So removals
// that only speed up a handshake take at most 1/removalTimeDivisor of the time, and about
// removalBurst at once.
const (
	removalTimeDivisor = 20
	removalBurst       = 50 * time.Millisecond
	// A stream that saturates those queues blocks a single removal for as long as it lasts.
	// So above busyRate, in bytes per second, only the first retries of a few peers remove them.
	busyRate     = 4 << 20
	busyMemory   = 2 * time.Second
	busyFewPeers = 10
)

// removalBudget is a token bucket of the time that removals take.
type removalBudget struct {
	// empty is when the bucket was empty, or will be out of debt.
	empty time.Time
	// cost is the duration of one removal, or 0 before the first.
	cost time.Duration
	// drained is when the device's traffic so far would end at busyRate.
	drained time.Time
}

// noteTraffic records the bytes that a peer has sent and received between two polls.
func (b *removalBudget) noteTraffic(bytes int64, from, now time.Time) {
	if bytes <= 0 || from.IsZero() {
		return
	}
	takes := time.Duration(float64(bytes) / busyRate * float64(time.Second))
	b.drained = upkeep.Later(b.drained, from).Add(takes)
	if limit := now.Add(busyMemory); b.drained.After(limit) {
		b.drained = limit
	}
}

// allowed returns how many removals may follow now.
func (b *removalBudget) allowed(now time.Time) int {
	if now.Before(b.empty) {
		return 0
	}
	credit := min(now.Sub(b.empty)/removalTimeDivisor, removalBurst)
	return max(1, int(credit/cmp.Or(b.cost, removalBurst)))
}

// spend records that some removals have just ended.
func (b *removalBudget) spend(removals int, took time.Duration, now time.Time) {
	b.empty = upkeep.Later(b.empty, now.Add(-removalBurst*removalTimeDivisor)).Add(took * removalTimeDivisor)
	b.cost = max(took/time.Duration(removals), b.cost/2, time.Microsecond)
}

// allowedRemovals returns how many peers retries may remove now.
func (s *slot) allowedRemovals(now time.Time) int {
	if s.link.kind != KindKernel {
		return math.MaxInt
	}
	return s.retries.removals.allowed(now)
}

// tooBusyToRemove reports whether the device's traffic rules out the removal of a peer
// after a number of attempts.
func (s *slot) tooBusyToRemove(attempts int, now time.Time) bool {
	busy := s.link.kind == KindKernel && s.retries.removals.drained.After(now)
	return busy && (attempts > quickAttempts || s.retries.pending > busyFewPeers)
}

// setAndRemove applies the changes of retries, and charges their removals to the budget.
func (s *slot) setAndRemove(list []wgtypes.PeerConfig) error {
	removals := 0
	for _, change := range list {
		if change.Remove {
			removals++
		}
	}

	began := time.Now()
	err := s.set(wgtypes.Config{Peers: list})
	if removals > 0 {
		s.retries.removals.spend(removals, time.Since(began), time.Now())
	}
	return err
}
