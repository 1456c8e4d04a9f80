package datapath

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"causeway/lb"
)

// split is a service's list of clusters, as bpf/lib/split.h describes it. A change
// to one backend costs at most three writes.
type split struct {
	clusters []*splitCluster
	// torn means that a write failed, so the kernel may differ from this.
	torn bool
}

// splitCluster is a listed cluster with its active backends.
type splitCluster struct {
	owner  uint8
	weight uint32
	// slots holds the backends' numbers, and index is its inverse.
	slots []uint32
	index map[uint32]int
}

func (c *splitCluster) record(backends int) bpfSplit {
	return bpfSplit{Owner: c.owner, Weight: c.weight, Backends: uint32(backends)}
}

// find returns a cluster and its position, or nil. s may be nil.
func (s *split) find(owner uint8) (*splitCluster, int) {
	if s != nil {
		for i, c := range s.clusters {
			if c.owner == owner {
				return c, i
			}
		}
	}
	return nil, 0
}

// candidates returns the clusters that get new connections, as split_pick
// chooses them. Without any, the split has no effect. s may be nil.
func (s *split) candidates() (clusters []*splitCluster) {
	if s == nil {
		return nil
	}
	for _, c := range s.clusters {
		switch {
		case len(c.slots) == 0:
		case c.weight == 0:
			return []*splitCluster{c}
		default:
			clusters = append(clusters, c)
		}
	}
	return clusters
}

// admits reports whether a cluster's active backends get new connections.
func (s *split) admits(owner uint8) bool {
	candidates := s.candidates()
	return len(candidates) == 0 || slices.ContainsFunc(candidates, func(c *splitCluster) bool { return c.owner == owner })
}

func (s *split) is(want []lb.SplitCluster) bool {
	return !s.torn && slices.EqualFunc(s.clusters, want, func(c *splitCluster, w lb.SplitCluster) bool { return c.owner == w.ID && c.weight == w.Weight })
}

// setSplit replaces a service's split; nil removes it. It visits the service's
// backends unless the split is unchanged.
func (b *balancer) setSplit(svc *service, to *lb.Split) error {
	var want []lb.SplitCluster
	if to != nil {
		want = to.Clusters
	}
	s := b.splits[svc.id]
	if s == nil && len(want) == 0 || s != nil && s.is(want) {
		return nil
	}
	if s == nil {
		s = &split{}
		b.splits[svc.id] = s
	}
	old := *s
	s.clusters = make([]*splitCluster, len(want))
	for i, w := range want {
		c, _ := old.find(w.ID)
		if c == nil {
			c = &splitCluster{owner: w.ID, index: map[uint32]int{}}
		}
		c.weight, s.clusters[i] = w.Weight, c
	}
	err := b.writeSplit(svc, s, old.clusters)
	if s.torn = err != nil; len(want) == 0 && err == nil {
		delete(b.splits, svc.id)
	}
	b.noteUDP(unix.IPPROTO_UDP)
	b.maglevChanged(svc)
	return err
}

// writeSplit writes the clusters' missing slots, then the list, and then deletes
// what only the old list used. Each intermediate list leads to active backends.
func (b *balancer) writeSplit(svc *service, s *split, old []*splitCluster) error {
	var errs []error
	for group, slots := range svc.slots {
		for _, be := range slots[:svc.active[group]] {
			if c, _ := s.find(be.value.Owner); c != nil && len(errs) == 0 {
				if err := b.appendClusterSlot(svc, c, be); err != nil {
					errs = append(errs, err)
				}
			}
		}
	}
	for i, c := range s.clusters {
		errs = append(errs, b.maps.splits.put(slotKey(svc.id, 0, i), c.record(len(c.slots))))
	}
	for i := len(s.clusters); i < len(old); i++ {
		errs = append(errs, b.maps.splits.del(slotKey(svc.id, 0, i)))
	}
	for _, c := range old {
		if slices.Contains(s.clusters, c) {
			continue
		}
		for i := range c.slots {
			errs = append(errs, b.maps.clusterSlots.del(slotKey(svc.id, int(c.owner), i)))
		}
	}
	return errors.Join(errs...)
}

// appendClusterSlot gives a backend the cluster's next slot, unless it has one.
func (b *balancer) appendClusterSlot(svc *service, c *splitCluster, be *backend) error {
	if _, has := c.index[be.id]; has {
		return nil
	}
	if err := b.maps.clusterSlots.put(slotKey(svc.id, int(c.owner), len(c.slots)), be.id); err != nil {
		return err
	}
	c.index[be.id], c.slots = len(c.slots), append(c.slots, be.id)
	return nil
}

// enterSplit adds an active backend to its cluster, if that is listed.
func (b *balancer) enterSplit(svc *service, be *backend) error {
	c, position := b.splits[svc.id].find(be.value.Owner)
	if c == nil {
		return nil
	}
	if err := b.appendClusterSlot(svc, c, be); err != nil {
		return err
	}
	return b.maps.splits.put(slotKey(svc.id, 0, position), c.record(len(c.slots)))
}

// leaveSplit removes a backend from its cluster by moving the last one into its slot.
func (b *balancer) leaveSplit(svc *service, be *backend) error {
	c, position := b.splits[svc.id].find(be.value.Owner)
	if c == nil {
		return nil
	}
	at, has := c.index[be.id]
	if !has {
		return nil
	}
	last := len(c.slots) - 1
	moved := c.slots[last]
	c.slots[at], c.index[moved] = moved, at
	c.slots = c.slots[:last]
	delete(c.index, be.id)
	return errors.Join(
		b.maps.clusterSlots.put(slotKey(svc.id, int(c.owner), at), moved),
		b.maps.splits.put(slotKey(svc.id, 0, position), c.record(last)),
		b.maps.clusterSlots.del(slotKey(svc.id, int(c.owner), last)))
}

// restoreSplits adopts the previous agent's splits, completes any change that it
// left half done, and deletes the entries that no frontend uses. An earlier
// release, which does not know these maps, may have run in between.
func (b *balancer) restoreSplits() (err error) {
	used := map[uint32]bool{}
	for _, f := range b.frontends {
		if f.Flags&uint8(bpfFrontendFlagFRONTEND_SPLIT) != 0 {
			used[f.Service] = true
		}
	}
	var errs []error
	for id := range used {
		if svc := b.byID[id]; svc != nil {
			errs = append(errs, b.restoreSplit(svc))
		}
	}
	// A full map must not keep the agent from starting. The frontends report it.
	for id, s := range b.splits {
		s.torn = b.writeSplit(b.byID[id], s, nil) != nil
	}
	var positions, slots []bpfSlotKey
	for key := range b.maps.splits.all(&err) {
		if s := b.splits[key.Service]; s == nil || int(key.Index) >= len(s.clusters) {
			positions = append(positions, key)
		}
	}
	for key := range b.maps.clusterSlots.all(&err) {
		if c, _ := b.splits[key.Service].find(key.Group); c == nil || int(key.Index) >= len(c.slots) {
			slots = append(slots, key)
		}
	}
	for _, key := range positions {
		errs = append(errs, b.maps.splits.del(key))
	}
	for _, key := range slots {
		errs = append(errs, b.maps.clusterSlots.del(key))
	}
	return errors.Join(append(errs, err)...)
}

// restoreSplit reads a service's list, and keeps each cluster's slots up to the
// first one that does not hold another of its active backends.
func (b *balancer) restoreSplit(svc *service) error {
	owners := map[uint32]uint8{}
	for group, slots := range svc.slots {
		for _, be := range slots[:svc.active[group]] {
			owners[be.id] = be.value.Owner
		}
	}
	s := &split{}
	for position := 0; ; position++ {
		record, ok, err := b.maps.splits.get(slotKey(svc.id, 0, position))
		if !ok {
			if position > 0 {
				b.splits[svc.id] = s
			}
			return err
		}
		if twice, _ := s.find(record.Owner); twice != nil {
			continue // The list was being reordered.
		}
		c := &splitCluster{owner: record.Owner, weight: record.Weight, index: map[uint32]int{}}
		for i := range int(record.Backends) {
			id, _, err := b.maps.clusterSlots.get(slotKey(svc.id, int(c.owner), i))
			if err != nil {
				return err
			}
			if owner, active := owners[id]; !active || owner != c.owner {
				break
			}
			delete(owners, id)
			c.index[id], c.slots = i, append(c.slots, id)
		}
		s.clusters = append(s.clusters, c)
	}
}
