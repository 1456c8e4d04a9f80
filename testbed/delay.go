package testbed

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"causeway/testbed/internal/delay"
	"causeway/testbed/internal/plan"
)

// Delay is the distance between two clusters or nodes.
//
// Partitions, MTU limits and loss act before the delay. ARP, neighbor discovery and the
// external network are not delayed. Packets keep their order, so a busy link tends to the
// upper end of its jitter, but new ones can overtake those in flight when a delay is
// removed.
type Delay struct {
	// A and B are each a cluster (its nodes and etcd) or CLUSTER/NODE.
	A string `json:"a"`
	B string `json:"b"`
	Distance
}

func (d Delay) String() string { return fmt.Sprintf("%s <-> %s has %v", d.A, d.B, d.Distance) }

// pair names the two places regardless of their order.
func (d Delay) pair() string { return min(d.A, d.B) + " " + max(d.A, d.B) }

// Delay sets the distance between x and y, each a cluster or CLUSTER/NODE, in
// place of any earlier one. The zero Distance removes it, and [Bed.Heal] resets
// it to [Options.Distance]. Packets in flight arrive as scheduled. If several
// delays cover two addresses, the one with the fewest addresses applies.
//
// From the first delay on, new TCP connections in the test-bed use a loss-based
// congestion control.
func (b *Bed) Delay(ctx context.Context, x, y string, d Distance) error {
	if err := d.Validate(); err != nil {
		return err
	}
	return b.faults.changeFaults(ctx, func(s *State) error {
		if _, err := s.linksOf(Delay{x, y, d}); err != nil {
			return err
		}
		s.setDelay(Delay{x, y, d})
		return nil
	})
}

// setDelay replaces the delay of d's pair, and reports whether that changed it.
func (s *State) setDelay(d Delay) bool {
	changed := distanceOf(s.Delays, d.pair()) != d.Distance
	s.Delays = slices.DeleteFunc(slices.Clone(s.Delays), func(e Delay) bool { return e.pair() == d.pair() })
	if d.RTT > 0 {
		s.Delays = append(s.Delays, d)
	}
	return changed
}

// healDelay restores the initial distance between x and y, and reports whether
// that changed it.
func (s *State) healDelay(x, y string) bool {
	d := Delay{A: x, B: y}
	d.Distance = distanceOf(s.InitialDelays, d.pair())
	return s.setDelay(d)
}

func distanceOf(delays []Delay, pair string) Distance {
	for _, d := range delays {
		if d.pair() == pair {
			return d.Distance
		}
	}
	return Distance{}
}

func (o *Options) validateDistance() error {
	if err := o.Distance.Validate(); err != nil {
		return err
	}
	if o.Distance.RTT > 0 && len(o.Clusters) < 2 {
		return fmt.Errorf("an RTT of %v between clusters needs at least two clusters", o.Distance.RTT)
	}
	return nil
}

// planDelays puts a distance between all clusters that can reach each other.
func (s *State) planDelays(d Distance) {
	if d.RTT == 0 {
		return
	}
	for i, a := range s.Clusters {
		for _, b := range s.Clusters[i+1:] {
			if a.bridge() == b.bridge() || (a.Router != nil && b.Router != nil) {
				s.InitialDelays = append(s.InitialDelays, Delay{a.Name, b.Name, d})
			}
		}
	}
	s.Delays = slices.Clone(s.InitialDelays)
}

// startDelays applies the planned delays to a new bed, which has no other faults.
func (b builder) startDelays(ctx context.Context) error {
	return b.store.update(ctx, func(s *State) error { return b.faults.applyFaults(ctx, s, nil, nil) })
}

// delayLinks returns the links of all delays, the most specific ones last.
func (s *State) delayLinks() (links []delay.Link, err error) {
	for _, d := range s.Delays {
		more, err := s.linksOf(d)
		if err != nil {
			return nil, err
		}
		links = append(links, more...)
	}
	slices.SortStableFunc(links, func(a, b delay.Link) int { return cmp.Compare(len(b.A)*len(b.B), len(a.A)*len(a.B)) })
	return links, nil
}

// linksOf returns a link for each network that joins a delay's places. Clusters
// that share a network and also have routers are equally distant on both.
func (s *State) linksOf(d Delay) (links []delay.Link, err error) {
	// In a fixed order, so that each direction keeps its queue across updates.
	x := min(d.A, d.B)
	y := max(d.A, d.B)
	inside := delay.Link{Name: d.pair(), Bridge: plan.BridgeName, Shape: d.shape()}
	outside := delay.Link{Name: d.pair(), Bridge: internetBridge, Shape: d.shape()}
	if inside.A, err = s.addresses(x); err != nil {
		return nil, err
	}
	if inside.B, err = s.addresses(y); err != nil {
		return nil, err
	}
	a, machineA := s.placeOf(x)
	b, machineB := s.placeOf(y)
	if a == b {
		inside.Bridge = a.bridge()
		return []delay.Link{inside}, s.checkPlaces(d.A, d.B)
	}
	if a.bridge() == b.bridge() {
		links = append(links, inside)
	}
	var errA, errB error
	outside.A, errA = a.seenFromOutside(machineA)
	outside.B, errB = b.seenFromOutside(machineB)
	if err := cmp.Or(errA, errB); err == nil {
		links = append(links, outside)
	} else if links == nil {
		return nil, err
	}
	return links, nil
}
