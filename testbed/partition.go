package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/datapath/fault"
)

// Partition is packet loss between two clusters or nodes, by default in both
// directions.
type Partition struct {
	// A and B are each a cluster (its nodes and etcd) or CLUSTER/NODE.
	A string `json:"a"`
	B string `json:"b"`
	// Port matches the source or destination port. Zero matches all packets.
	Port Port `json:"port,omitzero"`
	// OneWay drops only packets from A to B.
	OneWay bool `json:"oneWay,omitempty"`
	// Loss in percent, above 0 up to 100.
	Loss float64 `json:"loss"`
	// Lost counts the packets lost so far, in both directions.
	Lost uint64 `json:"lost"`
}

func (p Partition) String() string {
	of := ""
	if p.Port != (Port{}) {
		of = fmt.Sprintf(" of %v", p.Port)
	}
	return fmt.Sprintf("%s %s %s loses %g %%%s", p.A, arrow(p.OneWay), p.B, p.Loss, of)
}

// Loss is the loss of packets on every link of the underlay.
type Loss struct {
	// Percent is the loss rate per direction between any two nodes or etcd servers.
	Percent float64 `json:"percent"`
	// Lost counts the packets lost so far.
	Lost uint64 `json:"lost"`
}

func checkLoss(percent float64) error {
	if !(percent > 0 && percent <= 100) {
		return fmt.Errorf("invalid packet loss of %g %%: must be above 0 and at most 100", percent)
	}
	return nil
}

// Partition starts dropping packets as p specifies. It replaces any partition
// with the same pair and port.
func (b *Bed) Partition(ctx context.Context, p Partition) error {
	if err := checkLoss(p.Loss); err != nil {
		return err
	}
	return b.faults.changeFaults(ctx, func(s *State) error {
		if err := s.checkPlaces(p.A, p.B); err != nil {
			return err
		}
		s.Partitions = slices.DeleteFunc(s.Partitions, func(q Partition) bool {
			same := q.A == p.A && q.B == p.B && (q.OneWay == p.OneWay || !p.OneWay)
			reverse := q.A == p.B && q.B == p.A && !p.OneWay
			return (same || reverse) && q.Port == p.Port
		})
		s.Partitions = append(s.Partitions, p)
		return nil
	})
}

// Heal removes all partitions and MTU limits between x and y, in either order.
// It resets their delay to [Options.Distance].
func (b *Bed) Heal(ctx context.Context, x, y string) error {
	return b.faults.changeFaults(ctx, func(s *State) error {
		between := func(a, b string) bool { return (a == x && b == y) || (a == y && b == x) }
		before := len(s.Partitions) + len(s.PathMTUs)
		s.Partitions = slices.DeleteFunc(s.Partitions, func(q Partition) bool { return between(q.A, q.B) })
		s.PathMTUs = slices.DeleteFunc(s.PathMTUs, func(q PathMTU) bool { return between(q.A, q.B) })
		if s.healDelay(x, y) || len(s.Partitions)+len(s.PathMTUs) < before {
			return nil
		}
		var there []string
		for _, q := range s.Partitions {
			there = append(there, q.String())
		}
		for _, q := range s.PathMTUs {
			there = append(there, q.String())
		}
		for _, q := range s.Delays {
			if q.Distance != distanceOf(s.InitialDelays, q.pair()) {
				there = append(there, q.String())
			}
		}
		if there == nil {
			there = []string{"none"}
		}
		return fmt.Errorf("there is no partition or MTU limit between %s and %s, and no added delay; current faults: %s",
			x, y, strings.Join(there, ", "))
	})
}

// HealAll removes all partitions, MTU limits, global packet loss and clock
// skew, and resets all delays to [Options.Distance]. Agents with skewed clocks
// are restarted.
func (b *Bed) HealAll(ctx context.Context) error {
	err := b.faults.changeFaults(ctx, func(s *State) error {
		s.Partitions = nil
		s.PathMTUs = nil
		s.Loss = 0
		s.Delays = slices.Clone(s.InitialDelays)
		return nil
	})
	return errors.Join(err, b.healClocks(ctx))
}

// LoseEverywhere drops a percentage of all underlay packets, independently in
// each direction; 0 clears the fault. A partition with higher loss takes
// precedence.
func (b *Bed) LoseEverywhere(ctx context.Context, percent float64) error {
	if percent != 0 {
		if err := checkLoss(percent); err != nil {
			return err
		}
	}
	return b.faults.changeFaults(ctx, func(s *State) error {
		s.Loss = percent
		return nil
	})
}

// changeFaults changes the recorded partitions, MTUs, loss and delays, then applies them.
func (fi *faultInjector) changeFaults(ctx context.Context, change func(*State) error) error {
	return fi.store.within(ctx, func(*State) error {
		return fi.store.update(ctx, func(s *State) error {
			before := *s
			before.Partitions = slices.Clone(s.Partitions)
			before.PathMTUs = slices.Clone(s.PathMTUs)
			if err := change(s); err != nil {
				return err
			}
			want, err := s.losses(s.Partitions)
			if err != nil {
				return err
			}
			if s.Loss > 0 {
				want[everywhere] = s.Loss
			}
			mtus, err := s.mtus(s.PathMTUs, false)
			if err != nil {
				return err
			}
			// Record the faults before applying them, in case this process exits.
			if err := fi.writeState(s); err != nil {
				return err
			}
			if err := fi.applyFaults(ctx, s, want, mtus); err != nil {
				before.DelayLine = s.DelayLine
				return errors.Join(err, fi.writeState(&before))
			}
			return nil
		})
	})
}

// everywhere is the wildcard flow for loss on all links, which takes one entry for
// any number of nodes.
var everywhere = fault.Flow{}

// losses returns each flow's loss: the highest of the partitions that cover it.
func (s *State) losses(partitions []Partition) (map[fault.Flow]float64, error) {
	losses := map[fault.Flow]float64{}
	for _, p := range partitions {
		paths, err := s.paths(p.A, p.B, p.OneWay)
		if err != nil {
			return nil, err
		}
		for _, flow := range paths {
			flow.Protocol = p.Port.Protocol
			flow.Port = p.Port.Number
			losses[flow] = max(losses[flow], p.Loss)
		}
	}
	return losses, nil
}

// checkPlaces checks that two places exist and differ.
func (s *State) checkPlaces(x, y string) error {
	paths, err := s.paths(x, y, true)
	if err == nil && len(paths) == 0 {
		err = fmt.Errorf("%s and %s are the same; specify two different clusters or nodes", x, y)
	}
	return err
}

// paths returns the address pairs between two places, in both directions.
func (s *State) paths(x, y string, oneWay bool) (paths []path, err error) {
	as, bs, err := s.addressesBetween(x, y)
	if err != nil {
		return nil, err
	}
	for _, a := range as {
		for _, b := range bs {
			if a.Is4() != b.Is4() {
				continue
			}
			if a == b || (slices.Contains(as, b) && slices.Contains(bs, a)) {
				continue // both are in both places, as when a cluster is named with itself
			}
			paths = append(paths, path{From: a, To: b})
			if !oneWay {
				paths = append(paths, path{From: b, To: a})
			}
		}
	}
	return paths, nil
}

// addresses returns the underlay addresses of a cluster or of CLUSTER/NODE.
func (s *State) addresses(place string) ([]netip.Addr, error) {
	if !strings.Contains(place, "/") {
		c, err := s.cluster(place)
		if err != nil {
			return nil, err
		}
		all := []netip.Addr{c.KVStore.Address}
		for _, n := range c.Nodes {
			all = append(all, n.addresses()...)
		}
		return all, nil
	}
	name, err := ParseNode(place)
	if err != nil {
		return nil, err
	}
	if name.Node == kvstoreName {
		c, err := s.cluster(name.Cluster)
		if err != nil {
			return nil, err
		}
		return []netip.Addr{c.KVStore.Address}, nil
	}
	n, err := s.node(name.Cluster, name.Node)
	if err != nil {
		return nil, err
	}
	return n.addresses(), nil
}
