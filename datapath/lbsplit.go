package datapath

import (
	"errors"
	"slices"

	"causeway/lb"
)

// split is a service's list of clusters, as bpf/lib/cluster_split.h describes it. A change
// to one backend costs at most three writes.
type split struct {
	clusters []*splitCluster
	// dirty means that a write failed, so the kernel may differ from this state.
	dirty bool
}

// splitKind returns what a split, which may be nil, lets a failed SYN or a hidden pod move to.
func splitKind(s *lb.Split) uint8 {
	switch {
	case s != nil && s.Strict:
		return uint8(bpfSplitKindSPLIT_STRICT)
	case s == nil || s.Kind == lb.SplitOrder:
		return uint8(bpfSplitKindSPLIT_ORDER)
	case s.Kind == lb.SplitWeights:
		return uint8(bpfSplitKindSPLIT_WEIGHTS)
	}
	return uint8(bpfSplitKindSPLIT_PREFERENCE)
}

// splitCluster is a listed cluster with its active backends.
type splitCluster struct {
	owner  uint8
	weight uint32
	// slots holds the backend IDs, and index is its inverse.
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
	return len(candidates) == 0 ||
		slices.ContainsFunc(candidates, func(c *splitCluster) bool { return c.owner == owner })
}

// outranks reports whether an order selects a cluster that comes before owner.
func (s *split) outranks(owner uint8) bool {
	candidates := s.candidates()
	if len(candidates) == 0 || candidates[0].weight > 0 {
		return false
	}
	_, selected := s.find(candidates[0].owner)
	c, position := s.find(owner)
	return c == nil || position > selected
}

func (s *split) equal(want []lb.SplitCluster) bool {
	return !s.dirty && slices.EqualFunc(s.clusters, want, func(c *splitCluster, w lb.SplitCluster) bool {
		return c.owner == w.ID && c.weight == w.Weight
	})
}

// splitTables maintains the splits of the services that have one. The
// balancer's lock guards it.
type splitTables struct {
	lists     *table[bpfSlotKey, bpfSplit]
	slots     *table[bpfSlotKey, uint32]
	byService map[uint32]*split
}

// of returns a service's split, or nil.
func (t *splitTables) of(svc *service) *split { return t.byService[svc.id] }

// set replaces a service's split, and reports whether that was a change; nil
// removes it. It visits the service's backends only if a cluster is added.
func (t *splitTables) set(svc *service, to *lb.Split) (changed bool, err error) {
	var want []lb.SplitCluster
	if to != nil {
		want = to.Clusters
	}

	s := t.of(svc)
	if (s == nil && len(want) == 0) || (s != nil && s.equal(want)) {
		return false, nil
	}

	if s == nil {
		s = &split{}
		t.byService[svc.id] = s
	}

	old := *s
	incomplete := s.dirty
	s.clusters = make([]*splitCluster, len(want))
	for i, w := range want {
		c, _ := old.find(w.ID)
		if c == nil {
			c = &splitCluster{owner: w.ID, index: map[uint32]int{}}
			incomplete = true
		}
		c.weight, s.clusters[i] = w.Weight, c
	}

	if incomplete {
		err = t.fillSlots(svc, s)
	}

	err = errors.Join(err, t.writeList(svc, s, old.clusters))
	s.dirty = err != nil
	if len(want) == 0 && err == nil {
		delete(t.byService, svc.id)
	}
	return true, err
}

// fillSlots writes the clusters' missing slots.
func (t *splitTables) fillSlots(svc *service, s *split) error {
	for group, slots := range svc.slots {
		for _, be := range slots[:svc.active[group]] {
			if c, _ := s.find(be.value.Owner); c != nil {
				if err := t.appendSlot(svc, c, be); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// writeList writes the list, and then deletes the entries that only the old list
// used. Each intermediate list leads to active backends.
func (t *splitTables) writeList(svc *service, s *split, old []*splitCluster) error {
	var errs []error
	for i, c := range s.clusters {
		errs = append(errs, t.lists.put(slotKey(svc.id, 0, i), c.record(len(c.slots))))
	}

	for i := len(s.clusters); i < len(old); i++ {
		errs = append(errs, t.lists.del(slotKey(svc.id, 0, i)))
	}

	for _, c := range old {
		if slices.Contains(s.clusters, c) {
			continue
		}
		for i := range c.slots {
			errs = append(errs, t.slots.del(slotKey(svc.id, int(c.owner), i)))
		}
	}
	return errors.Join(errs...)
}

// appendSlot gives a backend the cluster's next slot, unless it has one.
func (t *splitTables) appendSlot(svc *service, c *splitCluster, be *backend) error {
	if _, has := c.index[be.id]; has {
		return nil
	}
	if err := t.slots.put(slotKey(svc.id, int(c.owner), len(c.slots)), be.id); err != nil {
		return err
	}
	c.index[be.id] = len(c.slots)
	c.slots = append(c.slots, be.id)
	return nil
}

// addBackend adds an active backend to its cluster, if the split lists that.
func (t *splitTables) addBackend(svc *service, be *backend) error {
	c, position := t.of(svc).find(be.value.Owner)
	if c == nil {
		return nil
	}
	if err := t.appendSlot(svc, c, be); err != nil {
		return err
	}
	return t.lists.put(slotKey(svc.id, 0, position), c.record(len(c.slots)))
}

// removeBackend removes a backend from its cluster by moving the last one into
// its slot.
func (t *splitTables) removeBackend(svc *service, be *backend) error {
	c, position := t.of(svc).find(be.value.Owner)
	if c == nil {
		return nil
	}

	at, has := c.index[be.id]
	if !has {
		return nil
	}

	last := len(c.slots) - 1
	moved := c.slots[last]
	c.slots[at] = moved
	c.index[moved] = at
	c.slots = c.slots[:last]
	delete(c.index, be.id)
	return errors.Join(
		t.slots.put(slotKey(svc.id, int(c.owner), at), moved),
		t.lists.put(slotKey(svc.id, 0, position), c.record(last)),
		t.slots.del(slotKey(svc.id, int(c.owner), last)))
}

// restore adopts the previous agent's splits, completes any interrupted change,
// and deletes the entries that no frontend uses.
func (t *splitTables) restore(
	frontends map[frontendID]bpfFrontend, services map[uint32]*service,
) (err error) {
	used := map[uint32]bool{}
	for _, f := range frontends {
		if f.Flags&uint8(bpfFrontendFlagFRONTEND_SPLIT) != 0 {
			used[f.Service] = true
		}
	}

	var errs []error
	for id := range used {
		if svc := services[id]; svc != nil {
			errs = append(errs, t.restoreService(svc))
		}
	}

	// A full map must not keep the agent from starting. The frontends report it.
	for id, s := range t.byService {
		s.dirty = errors.Join(t.fillSlots(services[id], s), t.writeList(services[id], s, nil)) != nil
	}

	var positions, slots []bpfSlotKey
	for key := range t.lists.all(&err) {
		if s := t.byService[key.Service]; s == nil || int(key.Index) >= len(s.clusters) {
			positions = append(positions, key)
		}
	}

	for key := range t.slots.all(&err) {
		if c, _ := t.byService[key.Service].find(key.Group); c == nil || int(key.Index) >= len(c.slots) {
			slots = append(slots, key)
		}
	}

	for _, key := range positions {
		errs = append(errs, t.lists.del(key))
	}

	for _, key := range slots {
		errs = append(errs, t.slots.del(key))
	}
	return errors.Join(append(errs, err)...)
}

// restoreService reads a service's list. It keeps each cluster's slots up to the
// first one that is a duplicate or is not an active backend of that cluster.
func (t *splitTables) restoreService(svc *service) error {
	owners := map[uint32]uint8{}
	for group, slots := range svc.slots {
		for _, be := range slots[:svc.active[group]] {
			owners[be.id] = be.value.Owner
		}
	}

	s := &split{}
	for position := 0; ; position++ {
		record, ok, err := t.lists.get(slotKey(svc.id, 0, position))
		if !ok {
			if position > 0 {
				t.byService[svc.id] = s
			}
			return err
		}

		if twice, _ := s.find(record.Owner); twice != nil {
			continue // The list was being reordered.
		}

		c := &splitCluster{owner: record.Owner, weight: record.Weight, index: map[uint32]int{}}
		for i := range int(record.Backends) {
			id, _, err := t.slots.get(slotKey(svc.id, int(c.owner), i))
			if err != nil {
				return err
			}
			if owner, active := owners[id]; !active || owner != c.owner {
				break
			}
			delete(owners, id)
			c.index[id] = i
			c.slots = append(c.slots, id)
		}
		s.clusters = append(s.clusters, c)
	}
}
