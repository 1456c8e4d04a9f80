package testbed

import (
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
)

// FlapOptions configures [Bed.Flap].
type FlapOptions struct {
	// Down and Up are the durations of the two states, starting with Down.
	Down, Up time.Duration
	// Times limits the number of flaps. If it is zero, only Duration applies.
	Times int
	// Duration is the time after which no flap starts. If it is zero, only Times
	// applies.
	Duration time.Duration
}

func (o FlapOptions) validate() error {
	if o.Down <= 0 || o.Up <= 0 {
		return errors.New("the link's down time and up time must both be above 0")
	}
	if o.Times <= 0 && o.Duration <= 0 {
		return errors.New("specify a number of cycles or a total duration")
	}
	return nil
}

// again reports whether another flap is due, given the count and time so far.
func (o FlapOptions) again(times int, elapsed time.Duration) bool {
	return (o.Times <= 0 || times < o.Times) && (o.Duration <= 0 || elapsed < o.Duration)
}

// Flap repeatedly takes a node's underlay interface down and up, and returns
// the number of flaps. It leaves the interface up, even if ctx is canceled. If
// the node is killed, Flap stops and the interface stays down.
func (b *Bed) Flap(ctx context.Context, node identity.NodeName, o FlapOptions) (times int, err error) {
	if err := o.validate(); err != nil {
		return 0, err
	}
	for began := time.Now(); o.again(times, time.Since(began)); times++ {
		if err := b.faults.flapOnce(ctx, node, o); err != nil {
			return times, err
		}
	}
	return times, nil
}

func (fi *faultInjector) flapOnce(ctx context.Context, node identity.NodeName, o FlapOptions) error {
	if err := fi.setLink(ctx, node, false); err != nil {
		return err
	}
	early := wait.SleepErr(ctx, o.Down)
	if err := fi.setLink(context.WithoutCancel(ctx), node, true); err != nil {
		return errors.Join(early, err)
	}
	if early != nil {
		return early
	}
	return wait.SleepErr(ctx, o.Up)
}

// setLink sets a running node's interface up or down. It holds the state lock,
// under which kills are recorded first, so a killed node's interface never comes
// up.
func (fi *faultInjector) setLink(ctx context.Context, node identity.NodeName, up bool) error {
	return fi.store.within(ctx, func(*State) error {
		return fi.store.update(ctx, func(s *State) error {
			n, err := s.node(node.Cluster, node.Node)
			if err != nil {
				return err
			}
			if n.Down {
				return fmt.Errorf("node %v was killed: its link stays down; start it with: clustermesh testbed start node %[1]v", node)
			}
			return fi.underlay().setPorts([]string{portName(node.Cluster, node.Node)}, up)
		})
	})
}
