package tunnel

import (
	"context"
	"errors"
	"log/slog"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ErrMoved means that the network the datapath was configured for has changed,
// so it must be set up again.
var ErrMoved = errors.New("the underlay network has changed")

// errRestWaits ends a round of checks early, because the remaining checks
// depend on a missing object.
var errRestWaits = errors.New("other repairs depend on it")

// Upkeep restores the agent's kernel configuration after external changes. It
// watches netlink events and also reconciles periodically, because the kernel
// sends no event for routes deleted along with their interface or address.
// [WireGuard] does its own repairs.
type Upkeep struct {
	log     *slog.Logger
	space   *namespace
	repairs *Repairs
	parts   []func(*Repairs) error
}

// NewUpkeep returns an Upkeep for the calling thread's network namespace.
func NewUpkeep(log *slog.Logger) (*Upkeep, error) {
	space, err := currentNamespace()
	if err != nil {
		return nil, err
	}
	return &Upkeep{log: log, space: space, repairs: newRepairs(log)}, nil
}

// Add registers a check. Run calls the checks in order, inside the network
// namespace. look compares actual and desired state, and calls [Repairs.Do] for
// each difference. It must not mistake the agent's concurrent updates for
// external changes.
func (u *Upkeep) Add(look func(*Repairs) error) { u.parts = append(u.parts, look) }

// Problems describes objects that are missing, or that other software keeps
// removing.
func (u *Upkeep) Problems() []string { return u.repairs.problems() }

// Repairs returns the number of repairs by kind.
func (u *Upkeep) Repairs() map[string]uint64 { return u.repairs.counted() }

// Close releases the namespace handle. Call it after Run returns.
func (u *Upkeep) Close() error {
	u.space.close()
	return nil
}

// longestWaitToLook is the maximum delay between a netlink event and the next
// round of checks.
const longestWaitToLook = time.Second

// Run reconciles until ctx is canceled. It returns [ErrMoved] if the original
// state cannot be restored.
func (u *Upkeep) Run(ctx context.Context) error {
	watcher, err := watch(u.space, concerns)
	if err != nil {
		return err
	}
	defer watcher.stop()
	return u.space.run(func() error { return u.run(ctx, watcher) })
}

func (u *Upkeep) run(ctx context.Context, watcher *watcher) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var soonest, due time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-watcher.losses:
			if soonest.Before(due) {
				due = soonest
				timer.Reset(time.Until(due))
			}
		case <-watcher.ended:
			return errors.New("the watch on interfaces, addresses, routes and rules ended")
		case <-timer.C:
			start := time.Now()
			if err := u.look(); err != nil {
				return err
			}
			soonest = time.Now().Add(min(max(checkPause, lookShare*time.Since(start)), longestWaitToLook))
			due = later(start.Add(checkEvery), soonest)
			timer.Reset(time.Until(due))
		}
	}
}

// look runs all checks once.
func (u *Upkeep) look() error {
	u.repairs.begin()
	defer u.repairs.settle()
	for _, look := range u.parts {
		err := look(u.repairs)
		if errors.Is(err, ErrMoved) {
			return err
		}
		if errors.Is(err, errRestWaits) {
			return nil
		}
		if err != nil {
			u.log.Warn("failed to check the kernel's network state; will retry", "error", err)
		}
	}
	return nil
}

// concerns reports whether a netlink message may indicate an external change.
func concerns(m syscall.NetlinkMessage) (loss, bool) {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_NEWADDR, unix.RTM_DELADDR, unix.RTM_DELRULE, unix.RTM_NEWNETCONF:
		return loss{slot: -1}, true
	case unix.RTM_DELROUTE:
		// Ignore the kernel's own routes: their link events are reported too.
		const protocol = 5 // offset in struct rtmsg, rtnetlink(7)
		return loss{slot: -1}, len(m.Data) > protocol && m.Data[protocol] != unix.RTPROT_KERNEL
	}
	return loss{}, false
}
