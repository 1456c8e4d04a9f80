package wireguard

import (
	"context"
	"errors"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/internal/wait"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/upkeep"
)

// Device polling intervals. Polling is fast while handshakes are pending, and
// otherwise continues slowly to detect damage. It slows down further when many
// peers make each poll expensive.
const (
	minPollInterval  = 20 * time.Millisecond
	maxPollInterval  = 500 * time.Millisecond
	idlePollInterval = 3 * time.Second
)

// pollSchedule schedules the polls of a device.
type pollSchedule struct {
	interval time.Duration // poll interval while handshakes are pending
	last     time.Time     // time of the last poll
	cost     time.Duration // duration of the last poll
}

// costOf estimates the cost of an operation from its duration, capped by the
// number of peers. Time beyond the cap was spent waiting for a CPU or for a
// process to start, and is not a cost.
func costOf(took time.Duration, peers int) time.Duration {
	const each, fixed = 200 * time.Microsecond, 10
	return min(took, time.Duration(peers+fixed)*each)
}

// speedUp resets the poll interval to its minimum.
func (p *pollSchedule) speedUp() { p.interval = minPollInterval }

func (p *pollSchedule) record(now time.Time, cost time.Duration) {
	p.last = now
	p.cost = cost
	p.interval = min(p.interval*2, maxPollInterval)
}

// next returns the time of the next poll.
func (p *pollSchedule) next(pending bool) time.Time {
	wait := idlePollInterval
	if pending {
		wait = max(p.interval, minPollInterval)
	}
	return upkeep.Later(p.last.Add(wait), p.earliest())
}

// earliest returns the earliest time that upkeep.PollTimeDivisor allows for the next poll.
func (p *pollSchedule) earliest() time.Time { return p.last.Add(upkeep.PollTimeDivisor * p.cost) }

// Run restores deleted devices, rules and routes, initiates needed sessions and
// tracks handshakes, until ctx is canceled.
func (w *WireGuard) Run(ctx context.Context) error {
	watcher, err := rtnl.Watch(w.netns, parseSlotEvent)
	if err != nil {
		return err
	}
	defer watcher.Stop()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case l := <-watcher.Events:
			w.scheduleCheck(l)
		case <-watcher.Ended:
			return errors.New("the watch on interfaces, addresses, routes and rules ended")
		case <-w.wakeup:
		case <-timer.C:
		}
		w.mu.Lock()
		next := w.step(ctx, time.Now())
		w.mu.Unlock()
		timer.Reset(max(time.Until(next), time.Millisecond))
	}
}

// scheduleCheck schedules an early check of the slots that l may affect, or an
// immediate one if l concerns the slot's link.
func (w *WireGuard) scheduleCheck(l rtnl.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.inUse() {
		switch {
		case l.Link != 0 && l.Link == s.link.index:
			s.checked = time.Time{}
		case l.Link == 0 && (l.Slot < 0 || l.Slot == int(s.number)):
			s.suspect = true
		}
	}
}

// checkDue returns the time of the slot's next full check.
func (s *slot) checkDue() time.Time {
	pause := upkeep.CheckInterval
	if s.suspect {
		pause = upkeep.MinCheckInterval
	}
	return upkeep.Later(s.checked.Add(max(pause, upkeep.PollTimeDivisor*s.checkCost)), s.backoffUntil)
}

// step runs the work that is due, and returns when to run next.
func (w *WireGuard) step(ctx context.Context, now time.Time) (next time.Time) {
	next = now.Add(idlePollInterval)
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
		if w.reconcileSlot(ctx, s, now) != nil {
			return s.retry
		}
	}
	pending, retryDue := s.pendingHandshakes(now)
	polled := s.polls.last.Equal(now)
	if !polled && (!s.polls.next(pending).After(now) || (retryDue && !s.polls.earliest().After(now))) {
		if err := w.poll(s, now); err != nil {
			w.fail(s, err, now)
			return s.retry
		}
		polled = true
	}
	if err := w.sessions.initiate(s, polled, now); err != nil {
		w.fail(s, err, now)
		return s.retry
	}
	return s.next(now)
}

// pendingHandshakes reports whether any peer lacks a session, and whether a
// handshake retry is due.
func (s *slot) pendingHandshakes(now time.Time) (pending, retryDue bool) {
	for _, x := range s.sessions {
		if !x.waiting() {
			continue
		}
		pending = true
		if x.attempts > 0 && !x.due.IsZero() && !x.due.After(now) {
			return true, true
		}
	}
	return pending, false
}

// next returns when the slot next needs work.
func (s *slot) next(now time.Time) time.Time {
	pending := false
	next := s.checkDue()
	for _, x := range s.sessions {
		if !x.waiting() {
			continue
		}
		pending = true
		due := x.due
		if due.IsZero() {
			continue
		}
		if x.attempts > 0 {
			due = upkeep.Later(due, s.polls.earliest()) // A retry needs a poll first.
		}
		if due.Before(next) {
			next = due
		}
	}
	if at := s.polls.next(pending); at.Before(next) {
		next = at
	}
	return next
}

// poll polls the device, updates its sessions and repairs its peers.
func (w *WireGuard) poll(s *slot, now time.Time) error {
	device, err := s.read(now)
	if err != nil {
		return err
	}
	return s.set(wgtypes.Config{Peers: w.repairPeers(s, device, now)})
}

// fail marks the slot as not ready, and schedules its repair.
func (w *WireGuard) fail(s *slot, err error, now time.Time) {
	w.log.Warn("rechecking the WireGuard device", "device", s.link.name, "error", err)
	s.ready = false
	s.problem = err
	s.retry = upkeep.Later(now, s.backoffUntil)
	w.wake()
}

func (w *WireGuard) wake() {
	wait.Notify(w.wakeup)
}
