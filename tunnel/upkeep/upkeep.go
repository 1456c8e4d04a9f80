// Package upkeep restores the network state that other programs remove or change.
//
// An [Upkeep] runs checks after netlink events and periodically. Each check makes its
// changes through [Repairs], which counts them and backs off from contested objects.
package upkeep

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/problem"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/internal/rtnl"
)

// ErrMoved means that the network the datapath was configured for has changed,
// so it must be set up again.
var ErrMoved = errors.New("the underlay network has changed")

// ErrDependencyMissing ends a round of checks early, because the remaining checks
// depend on a missing object.
var ErrDependencyMissing = errors.New("other repairs depend on it")

// Upkeep restores the agent's kernel configuration after external changes. It
// watches netlink events and also reconciles periodically, because the kernel
// sends no event for routes deleted along with their interface or address.
// [wireguard.WireGuard] does its own repairs.
type Upkeep struct {
	log     *slog.Logger
	netns   *namespace.Namespace
	repairs *Repairs
	checks  []func(*Repairs) error
}

// New returns an Upkeep for the calling thread's network namespace.
func New(log *slog.Logger) (*Upkeep, error) {
	space, err := namespace.Current()
	if err != nil {
		return nil, err
	}
	return &Upkeep{log: log, netns: space, repairs: NewRepairs(log)}, nil
}

// Add registers a check. Run calls the checks in order, inside the network
// namespace. check compares actual and desired state, and calls [Repairs.Do] for
// each difference. It must not mistake the agent's concurrent updates for
// external changes.
func (u *Upkeep) Add(check func(*Repairs) error) { u.checks = append(u.checks, check) }

// AddFirst is like Add, but the check runs before those added so far.
func (u *Upkeep) AddFirst(check func(*Repairs) error) { u.checks = slices.Insert(u.checks, 0, check) }

// Problems describes objects that are missing, or that other software keeps
// removing.
func (u *Upkeep) Problems() problem.List { return u.repairs.Problems() }

// Repairs returns the number of repairs by kind.
func (u *Upkeep) Repairs() map[string]uint64 { return u.repairs.Counts() }

// Close releases the namespace handle. Call it after Run returns.
func (u *Upkeep) Close() error {
	u.netns.Close()
	return nil
}

// maxCheckDelay is the maximum delay between a netlink event and the next
// round of checks.
const maxCheckDelay = time.Second

// Run reconciles until ctx is canceled. It returns [ErrMoved] if the original
// state cannot be restored.
func (u *Upkeep) Run(ctx context.Context) error {
	watcher, err := rtnl.Watch(u.netns, parseUpkeepEvent)
	if err != nil {
		return err
	}
	defer watcher.Stop()
	return u.netns.Run(func() error { return u.run(ctx, watcher) })
}

func (u *Upkeep) run(ctx context.Context, watcher *rtnl.Watcher) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var soonest, due time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-watcher.Events:
			if soonest.Before(due) {
				due = soonest
				timer.Reset(time.Until(due))
			}
		case <-watcher.Ended:
			return errors.New("the watch on interfaces, addresses, routes and rules ended")
		case <-timer.C:
			start := time.Now()
			if err := u.check(); err != nil {
				return err
			}
			soonest = time.Now().Add(min(max(MinCheckInterval, PollTimeDivisor*time.Since(start)), maxCheckDelay))
			due = Later(start.Add(CheckInterval), soonest)
			timer.Reset(time.Until(due))
		}
	}
}

// check runs all checks once.
func (u *Upkeep) check() error {
	u.repairs.Begin()
	defer u.repairs.Finish()
	for _, check := range u.checks {
		err := check(u.repairs)
		if errors.Is(err, ErrMoved) {
			return err
		}
		if errors.Is(err, ErrDependencyMissing) {
			return nil
		}
		if err != nil {
			u.log.Warn("failed to check the kernel's network state; will retry", "error", err)
		}
	}
	return nil
}

// parseUpkeepEvent reports whether a netlink message may indicate an external
// change.
func parseUpkeepEvent(m syscall.NetlinkMessage) (rtnl.Event, bool) {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_NEWADDR, unix.RTM_DELADDR, unix.RTM_DELRULE, unix.RTM_NEWNETCONF:
		return rtnl.Event{Slot: -1}, true
	case unix.RTM_DELROUTE:
		// Pod routes go with every remote pod, so they are left to the periodic check.
		return rtnl.Event{Slot: -1}, !marks.IsPodRoute(m.Data)
	}
	return rtnl.Event{}, false
}

// MinCheckInterval is the least time between full checks after a netlink event.
const MinCheckInterval = 50 * time.Millisecond

// CheckInterval is the time between full checks without an event.
const CheckInterval = 3 * time.Second

// PollTimeDivisor limits polling to 1/PollTimeDivisor of the time.
const PollTimeDivisor = 20
