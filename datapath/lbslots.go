package datapath

import (
	"errors"
	"slices"
)

// A service's slots are numbered from 0 in each group, active backends first
// and quarantined ones after them. The service's record holds both counts, and
// programs see it change atomically. A change takes a constant number of writes
// regardless of the service's size. Their order guarantees two things:
//
//   - A connection made between any two writes finds a backend, and never a
//     quarantined one while an active one exists (unless the program read the
//     record just before).
//   - If the agent dies between any two writes, every backend except the one
//     being changed is in a slot of the right kind. It may also be in a second
//     slot, in which case restore uses the first, active before quarantined.
//     The one backend that may be missing returns with the agent's targets.
//
// Session affinity stores a backend's ID and not its address, so one lookup shows whether
// the backend still exists, belongs to the service and is active. Quarantining a backend
// costs one extra write for that. Terminating backends are quarantined only while a ready
// one exists, so no third state is needed.

func slotKey[G int | uint8](service uint32, group G, index int) bpfSlotKey {
	return bpfSlotKey{Service: service, Group: uint8(group), Index: uint32(index)}
}

// record returns the service's entry in the kernel.
func (s *service) record() bpfService {
	r := bpfService{PortId: uint64(s.port)}
	for group, slots := range s.slots {
		r.Count[group] = uint32(s.active[group])
		r.Quarantined[group] = uint32(len(slots) - s.active[group])
	}
	return r
}

func (s *service) isActive(be *backend) bool { return be.index < s.active[be.group] }

// swap exchanges two backends of one group.
func (s *service) swap(x, y *backend) {
	slots := s.slots[x.group]
	x.index, y.index = y.index, x.index
	slots[x.index], slots[y.index] = x, y
}

// changeBackend runs do, which updates the backend with this key to next, or
// removes it if next is nil. It keeps the service's split and Maglev table in sync.
func (b *balancer) changeBackend(
	svc *service, key backendKey, next *target, do func() error,
) error {
	var errs []error
	be := svc.backends[key]
	changes := be == nil || next == nil || next.quarantined == svc.isActive(be) || next.group != be.group ||
		next.value.Owner != be.value.Owner
	if be != nil && changes {
		errs = append(errs, b.splits.removeBackend(svc, be))
	}

	errs = append(errs, b.change(svc, do))
	be = svc.backends[key]
	if be != nil && svc.isActive(be) {
		errs = append(errs, b.splits.addBackend(svc, be))
	}
	if changes {
		b.maglevs.invalidate(svc)
	}
	return errors.Join(errs...)
}

// change applies one change to a service's slots. It first repairs an earlier
// change that failed halfway, because this one need not be its retry.
func (b *balancer) change(svc *service, do func() error) error {
	if svc.dirty {
		if err := b.resync(svc); err != nil {
			return err
		}
	}
	err := do()
	// An unwrapped FullError comes from the first write of add, so nothing has
	// changed.
	_, full := err.(*FullError)
	svc.dirty = err != nil && !full
	return err
}

// resync rewrites the service in the kernel, and removes the old slot of a
// backend that has moved to the other group.
func (b *balancer) resync(svc *service) error {
	if err := b.write(svc); err != nil {
		return err
	}

	for _, slots := range svc.slots {
		for _, be := range slices.Clone(slots) {
			if svc.backends[be.value.key()] == be {
				continue
			}
			if err := b.remove(svc, be); err != nil {
				return err
			}
		}
	}
	return nil
}

// write syncs the kernel with the service. It visits every slot.
func (b *balancer) write(svc *service) error {
	var errs []error
	for group, slots := range svc.slots {
		for i, be := range slots {
			errs = append(errs, b.maps.slots.put(slotKey(svc.id, group, i), be.id))
		}
	}
	errs = append(errs, b.maps.services.put(svc.id, svc.record()))
	for group, slots := range svc.slots {
		// A failed change leaves at most one extra slot.
		errs = append(errs, b.maps.slots.del(slotKey(svc.id, group, len(slots))))
	}
	return errors.Join(errs...)
}

// fill writes a new service with all its targets, in three system calls. No
// frontend leads to it yet, so the slots may be written in any order. After a
// failure, destroyUnused removes what was written.
func (b *balancer) fill(svc *service, targets map[backendKey]target) error {
	n := len(targets)
	ids := make([]uint32, 0, n)
	values := make([]bpfBackend, 0, n)
	slots := make([]bpfSlotKey, 0, n)
	block := make([]backend, n) // one object for the garbage collector to mark

	// A group's active backends must have its first slots.
	for _, quarantined := range []bool{false, true} {
		for key, t := range targets {
			if t.quarantined != quarantined {
				continue
			}
			t.value.Service = svc.id
			be := &block[len(ids)]
			*be = backend{
				id: b.newBackendID(), index: len(svc.slots[t.group]), group: t.group,
				value: t.value, wanted: true,
			}
			svc.slots[t.group] = append(svc.slots[t.group], be)
			svc.backends[key] = be
			if !quarantined {
				svc.active[t.group]++
			}
			b.backendIDs.add(be.id)
			ids = append(ids, be.id)
			values = append(values, be.value)
			slots = append(slots, slotKey(svc.id, be.group, be.index))
		}
	}

	if err := writeAll(&b.maps.backends, ids, values); err != nil {
		return err
	}
	if err := writeAll(&b.maps.slots, slots, ids); err != nil {
		return err
	}
	return b.maps.services.write(svc.id, svc.record())
}

// add creates a backend for the target and gives it a slot.
func (b *balancer) add(svc *service, t target) error {
	be := &backend{id: b.newBackendID(), group: t.group, value: t.value, wanted: true}
	if err := b.maps.backends.write(be.id, be.value); err != nil {
		return err
	}

	if err := b.addSlot(svc, be, t.quarantined); err != nil {
		if undo := b.write(svc); undo != nil {
			return errors.Join(err, undo) // A slot may still refer to the backend.
		}
		return errors.Join(err, b.maps.backends.del(be.id))
	}

	svc.backends[be.value.key()] = be
	b.backendIDs.add(be.id)
	b.notifyUDP(be.value.Protocol)
	return nil
}

// addSlot appends a quarantined backend. An active one takes the slot of the
// first quarantined backend, which moves to the end.
func (b *balancer) addSlot(svc *service, be *backend, quarantined bool) error {
	slots := svc.slots[be.group]
	record := svc.record()
	at := len(slots)
	if quarantined {
		record.Quarantined[be.group]++
	} else {
		record.Count[be.group]++
		at = svc.active[be.group]
	}

	// The programs read concurrently, so a slot is written before the count includes it.
	if at < len(slots) {
		if err := b.duplicateSlot(svc, slots[at]); err != nil {
			return err
		}
	}

	if err := b.maps.slots.write(slotKey(svc.id, be.group, at), be.id); err != nil {
		return err
	}
	if err := b.maps.services.write(svc.id, record); err != nil {
		return err
	}

	// The copy in memory changes only once the kernel has all writes.
	be.index = len(slots)
	svc.slots[be.group] = append(slots, be)
	svc.swap(be, svc.slots[be.group][at])
	svc.active[be.group] = int(record.Count[be.group])
	return nil
}

// duplicateSlot appends a second slot for a quarantined backend and updates the
// count, so that its first slot can be reused.
func (b *balancer) duplicateSlot(svc *service, be *backend) error {
	if err := b.maps.slots.put(slotKey(svc.id, be.group, len(svc.slots[be.group])), be.id); err != nil {
		return err
	}
	record := svc.record()
	record.Quarantined[be.group]++
	return b.maps.services.put(svc.id, record)
}

// quarantine moves an active backend to the quarantined ones.
func (b *balancer) quarantine(svc *service, be *backend) error {
	if err := b.demote(svc, be); err != nil {
		return err
	}
	b.notifyUDP(be.value.Protocol)
	return b.maps.slots.put(slotKey(svc.id, be.group, be.index), be.id)
}

// demote copies the last active backend into be's slot, and counts the last
// active slot as quarantined. That slot still refers to the copied backend.
func (b *balancer) demote(svc *service, be *backend) error {
	group := be.group
	last := svc.slots[group][svc.active[group]-1]
	if err := b.maps.slots.put(slotKey(svc.id, group, be.index), last.id); err != nil {
		return err
	}

	record := svc.record()
	record.Count[group]--
	record.Quarantined[group]++
	if err := b.maps.services.put(svc.id, record); err != nil {
		return err
	}

	svc.swap(be, last)
	svc.active[group]--
	return nil
}

// readmit activates a quarantined backend by moving it to the first quarantined
// slot, and counting that slot as active.
func (b *balancer) readmit(svc *service, be *backend) error {
	group := be.group
	first := svc.slots[group][svc.active[group]]
	if err := b.maps.slots.put(slotKey(svc.id, group, be.index), first.id); err != nil {
		return err
	}
	if err := b.maps.slots.put(slotKey(svc.id, group, first.index), be.id); err != nil {
		return err
	}

	record := svc.record()
	record.Count[group]++
	record.Quarantined[group]--
	if err := b.maps.services.put(svc.id, record); err != nil {
		return err
	}

	svc.swap(be, first)
	svc.active[group]++
	b.notifyUDP(be.value.Protocol)
	return nil
}

// remove copies the last slot into the backend's, and then decrements the
// count. If quarantined backends follow an active one, it is demoted first, so
// that the last slot is of the same kind.
func (b *balancer) remove(svc *service, be *backend) error {
	group := be.group
	if svc.isActive(be) && svc.active[group] < len(svc.slots[group]) {
		if err := b.demote(svc, be); err != nil {
			return err
		}
	}

	slots := svc.slots[group]
	last := slots[len(slots)-1]
	if err := b.maps.slots.put(slotKey(svc.id, group, be.index), last.id); err != nil {
		return err
	}

	record := svc.record()
	if svc.isActive(be) {
		record.Count[group]--
	} else {
		record.Quarantined[group]--
	}

	if err := b.maps.services.put(svc.id, record); err != nil {
		return err
	}

	svc.swap(be, last)
	svc.slots[group] = slots[:len(slots)-1]
	svc.active[group] = int(record.Count[group])

	// After a move to the other group, the key belongs to the new backend.
	if svc.backends[be.value.key()] == be {
		delete(svc.backends, be.value.key())
	}
	b.backendIDs.remove(be.id)
	b.notifyUDP(be.value.Protocol)

	// The count excludes the last slot by now, so no new lookup reaches these.
	return errors.Join(
		b.maps.slots.del(slotKey(svc.id, group, len(slots)-1)),
		b.maps.backends.del(be.id))
}
