package testbed

import (
	"context"
	"errors"
	"fmt"

	"causeway/datapath/fault"
	"causeway/testbed/internal/host"
)

// faultInjector applies partitions, packet loss, path MTUs, delays and link
// flaps to the underlay.
type faultInjector struct {
	layout
	store *stateStore
}

// applyFaults replaces the underlay's packet loss and MTU limits, and applies the
// delays and the fragmenting paths of s.
func (fi *faultInjector) applyFaults(
	ctx context.Context, s *State, losses map[fault.Flow]float64, mtus map[path]int,
) (err error) {
	// First, so that the router's ports get the program.
	routers, err := fi.routeNarrowPaths(ctx, s)
	if err != nil {
		return err
	}

	f, err := fi.openFaults()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return errors.Join(applyLosses(f, losses), applyMTUs(f, mtus), f.SetRouters(routers),
		delayLine{fi.layout}.apply(ctx, s, f))
}

// applyLosses sets the loss of the flows in want, and clears all others.
func applyLosses(f *fault.Faults, want map[fault.Flow]float64) error {
	now, err := f.List()
	if err != nil {
		return err
	}
	have := map[fault.Flow]float64{}
	for _, lossy := range now {
		have[lossy.Flow] = lossy.Percent
		if _, keep := want[lossy.Flow]; keep {
			continue
		}
		if err := f.SetLoss(lossy.Flow, 0); err != nil {
			return fmt.Errorf("healing %v: %w", lossy.Flow, err)
		}
	}
	for flow, loss := range want {
		if have[flow] == loss {
			continue
		}
		if err := f.SetLoss(flow, loss); err != nil {
			return fmt.Errorf("injecting packet loss %v: %w", flow, err)
		}
	}
	return nil
}

// openFaults attaches the packet-loss program to every underlay port. It is loaded
// only on the first fault.
func (fi *faultInjector) openFaults() (*fault.Faults, error) {
	if err := mountBPF(fi.faultsDir()); err != nil {
		return nil, err
	}
	f, err := fault.Open(fi.faultsDir())
	if err != nil {
		return nil, err
	}
	ports, err := fi.underlay().ports()
	if err == nil {
		err = host.InNS(fi.underlayNS(), func() error {
			for _, port := range ports {
				if err := f.Attach(port); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("setting up packet loss on the underlay: %w", err), f.Close())
	}
	return f, nil
}

// partitions returns the recorded partitions, and the loss on all links, with
// their drop counts.
func (fi *faultInjector) partitions(s *State) ([]Partition, Loss, error) {
	list := append([]Partition{}, s.Partitions...)
	everyLink := Loss{Percent: s.Loss}
	if len(list) == 0 && s.Loss == 0 {
		return list, everyLink, nil
	}
	lost, err := fi.lost()
	if err != nil {
		return nil, everyLink, err
	}
	everyLink.Lost = lost[everywhere]
	for i := range list {
		losses, err := s.losses(list[i : i+1])
		if err != nil {
			return nil, everyLink, err
		}
		for flow := range losses {
			list[i].Lost += lost[flow]
		}
	}
	return list, everyLink, nil
}

// lost returns the number of dropped packets per flow.
func (fi *faultInjector) lost() (map[fault.Flow]uint64, error) {
	f, err := fault.Open(fi.faultsDir())
	if err != nil {
		return nil, err
	}
	now, err := f.List()
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	lost := map[fault.Flow]uint64{}
	for _, lossy := range now {
		lost[lossy.Flow] = lossy.Lost
	}
	return lost, nil
}
