package tunnel

import (
	"context"
	"errors"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Device polling intervals. Polling is fast while handshakes are pending, and
// otherwise continues slowly to detect damage. It slows down further when many
// peers make each poll expensive.
const (
	quickLook  = 20 * time.Millisecond
	slowLook   = 500 * time.Millisecond
	idleLook   = 3 * time.Second
	lookShare  = 20 // polling takes at most 1/lookShare of the time
	checkEvery = 3 * time.Second
	checkPause = 50 * time.Millisecond // between full checks after a netlink event
)

// pace schedules the polls of a device.
type pace struct {
	wait time.Duration // poll interval while handshakes are pending
	last time.Time     // time of the last poll
	cost time.Duration // duration of the last poll
}

// costOf estimates the cost of an operation from its duration, capped by the
// number of peers. Time beyond the cap was spent waiting for a CPU or for a
// process to start, and is not a cost.
func costOf(took time.Duration, peers int) time.Duration {
	const each, fixed = 200 * time.Microsecond, 10
	return min(took, time.Duration(peers+fixed)*each)
}

// hurry resets the poll interval to its minimum.
func (p *pace) hurry() { p.wait = quickLook }

func (p *pace) read(now time.Time, cost time.Duration) {
	p.last, p.cost = now, cost
	p.wait = min(p.wait*2, slowLook)
}

// next returns the time of the next poll.
func (p *pace) next(awaited bool) time.Time {
	wait := idleLook
	if awaited {
		wait = max(p.wait, quickLook)
	}
	return later(p.last.Add(wait), p.soonest())
}

// soonest returns the earliest time that lookShare allows for the next poll.
func (p *pace) soonest() time.Time { return p.last.Add(lookShare * p.cost) }

// Run restores deleted devices, rules and routes, initiates needed sessions and
// tracks handshakes, until ctx is canceled.
func (w *WireGuard) Run(ctx context.Context) error {
	watcher, err := watch(w.space, lossOf)
	if err != nil {
		return err
	}
	defer watcher.stop()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case l := <-watcher.losses:
			w.suspect(l)
		case <-watcher.ended:
			return errors.New("the watch on interfaces, addresses, routes and rules ended")
		case <-w.kick:
		case <-timer.C:
		}
		w.mu.Lock()
		next := w.step(ctx, time.Now())
		w.mu.Unlock()
		timer.Reset(max(time.Until(next), time.Millisecond))
	}
}

// suspect schedules an early check of the slots that l may affect, or an
// immediate one if l concerns the slot's link.
func (w *WireGuard) suspect(l loss) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.inUse() {
		switch {
		case l.link != 0 && l.link == s.index:
			s.checked = time.Time{}
		case l.link == 0 && (l.slot < 0 || l.slot == int(s.number)):
			s.suspect = true
		}
	}
}

// checkDue returns the time of the slot's next full check.
func (s *slot) checkDue() time.Time {
	pause := checkEvery
	if s.suspect {
		pause = checkPause
	}
	return later(s.checked.Add(max(pause, lookShare*s.checkCost)), s.truce)
}

// step runs the work that is due, and returns when to run next.
func (w *WireGuard) step(ctx context.Context, now time.Time) (next time.Time) {
	next = now.Add(idleLook)
	for _, s := range w.inUse() {
		if at := w.stepSlot(ctx, s, now); at.Before(next) {
			next = at
		}
	}
	if w.saved.due.IsZero() {
		return next
	}
	if !w.saved.due.After(now) {
		if err := w.saved.flush(w.peers); err != nil {
			w.log.Error("failed to save the WireGuard peers; after a restart they are unknown until etcd has synced",
				"error", err)
		}
	}
	if at := w.saved.due; !at.IsZero() && at.Before(next) {
		next = at
	}
	return next
}

func (w *WireGuard) stepSlot(ctx context.Context, s *slot, now time.Time) (next time.Time) {
	if due := s.retry; !s.ready && due.After(now) {
		return due
	}
	if !s.ready || !s.checkDue().After(now) {
		if w.bring(ctx, s, now) != nil {
			return s.retry
		}
	}
	awaited, dueAgain := s.awaited(now)
	looked := s.pace.last.Equal(now)
	if !looked && (!s.pace.next(awaited).After(now) || dueAgain && !s.pace.soonest().After(now)) {
		if err := w.look(s, now); err != nil {
			w.fail(s, err, now)
			return s.retry
		}
		looked = true
	}
	if err := w.ask(s, looked, now); err != nil {
		w.fail(s, err, now)
		return s.retry
	}
	return s.next(now)
}

// awaited reports whether any peer lacks a session, and whether a handshake
// retry is due.
func (s *slot) awaited(now time.Time) (awaited, dueAgain bool) {
	for _, x := range s.sessions {
		if x.shaken {
			continue
		}
		awaited = true
		if x.asked > 0 && !x.due.IsZero() && !x.due.After(now) {
			return true, true
		}
	}
	return awaited, false
}

// next returns when the slot next needs work.
func (s *slot) next(now time.Time) time.Time {
	awaited := false
	next := s.checkDue()
	for _, x := range s.sessions {
		if x.shaken {
			continue
		}
		awaited = true
		due := x.due
		if due.IsZero() {
			continue
		}
		if x.asked > 0 {
			due = later(due, s.pace.soonest()) // A retry needs a poll first.
		}
		if due.Before(next) {
			next = due
		}
	}
	if at := s.pace.next(awaited); at.Before(next) {
		next = at
	}
	return next
}

// look polls the device, updates its sessions and repairs its peers.
func (w *WireGuard) look(s *slot, now time.Time) error {
	device, err := s.read(now)
	if err != nil {
		return err
	}
	return s.set(wgtypes.Config{Peers: w.repairPeers(s, device, now)})
}

// fail marks the slot as not ready, and schedules its repair.
func (w *WireGuard) fail(s *slot, err error, now time.Time) {
	w.log.Warn("rechecking the WireGuard device", "device", s.name, "error", err)
	s.ready, s.problem = false, err
	s.retry = later(now, s.truce)
	w.wake()
}

func (w *WireGuard) wake() {
	select {
	case w.kick <- struct{}{}:
	default:
	}
}
