package tunnel

import (
	"context"
	"errors"
	"log/slog"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/problem"
)

// ErrMoved means that the network the datapath was configured for has changed,
// so it must be set up again.
var ErrMoved = errors.New("the underlay network has changed")

// errDependencyMissing ends a round of checks early, because the remaining checks
// depend on a missing object.
var errDependencyMissing = errors.New("other repairs depend on it")

// Upkeep restores the agent's kernel configuration after external changes. It
// watches netlink events and also reconciles periodically, because the kernel
// sends no event for routes deleted along with their interface or address.
// [WireGuard] does its own repairs.
type Upkeep struct {
	log     *slog.Logger
	netns   *namespace
	repairs *Repairs
	checks  []func(*Repairs) error
}

// NewUpkeep returns an Upkeep for the calling thread's network namespace.
func NewUpkeep(log *slog.Logger) (*Upkeep, error) {
	space, err := currentNamespace()
	if err != nil {
		return nil, err
	}
	return &Upkeep{log: log, netns: space, repairs: newRepairs(log)}, nil
}

// Add registers a check. Run calls the checks in order, inside the network
// namespace. check compares actual and desired state, and calls [Repairs.Do] for
// each difference. It must not mistake the agent's concurrent updates for
// external changes.
func (u *Upkeep) Add(check func(*Repairs) error) { u.checks = append(u.checks, check) }

// Problems describes objects that are missing, or that other software keeps
// removing.
func (u *Upkeep) Problems() problem.List { return u.repairs.problems() }

// Repairs returns the number of repairs by kind.
func (u *Upkeep) Repairs() map[string]uint64 { return u.repairs.snapshotCounts() }

// Close releases the namespace handle. Call it after Run returns.
func (u *Upkeep) Close() error {
	u.netns.close()
	return nil
}

// maxCheckDelay is the maximum delay between a netlink event and the next
// round of checks.
const maxCheckDelay = time.Second

// Run reconciles until ctx is canceled. It returns [ErrMoved] if the original
// state cannot be restored.
func (u *Upkeep) Run(ctx context.Context) error {
	watcher, err := watch(u.netns, parseUpkeepEvent)
	if err != nil {
		return err
	}
	defer watcher.stop()
	return u.netns.run(func() error { return u.run(ctx, watcher) })
}

func (u *Upkeep) run(ctx context.Context, watcher *watcher) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var soonest, due time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-watcher.events:
			if soonest.Before(due) {
				due = soonest
				timer.Reset(time.Until(due))
			}
		case <-watcher.ended:
			return errors.New("the watch on interfaces, addresses, routes and rules ended")
		case <-timer.C:
			start := time.Now()
			if err := u.check(); err != nil {
				return err
			}
			soonest = time.Now().Add(min(max(minCheckInterval, pollTimeDivisor*time.Since(start)), maxCheckDelay))
			due = later(start.Add(checkInterval), soonest)
			timer.Reset(time.Until(due))
		}
	}
}

// check runs all checks once.
func (u *Upkeep) check() error {
	u.repairs.begin()
	defer u.repairs.finish()
	for _, check := range u.checks {
		err := check(u.repairs)
		if errors.Is(err, ErrMoved) {
			return err
		}
		if errors.Is(err, errDependencyMissing) {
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
func parseUpkeepEvent(m syscall.NetlinkMessage) (netlinkEvent, bool) {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_NEWADDR, unix.RTM_DELADDR, unix.RTM_DELRULE, unix.RTM_NEWNETCONF:
		return netlinkEvent{slot: -1}, true
	case unix.RTM_DELROUTE:
		// Pod routes go with every remote pod, so they are left to the periodic check.
		return netlinkEvent{slot: -1}, !isPodRoute(m.Data)
	}
	return netlinkEvent{}, false
}
