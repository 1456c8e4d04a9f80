package native

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"

	"causeway/datapath"
	"causeway/identity"
)

// announcement lists a node's pods. The zero value has no parts, and is never sent.
type announcement struct {
	version version
	parts   [][]podEntry
}

// announcer makes this node's announcements.
//
// The kernel stops sending natively for a changed pod one round before the change is
// announced. Its last packets then arrive while the receiver still has their identity.
type announcer struct {
	written       map[netip.Addr]datapath.NativePod
	current, next announcement
}

// advance starts a round.
func (a *announcer) advance(pods Pods, kernel Kernel) error {
	a.current = a.next
	same := func(id identity.Number, p datapath.NativePod) bool { return id == p.Identity }
	if a.written != nil && maps.EqualFunc(pods, a.written, same) {
		return nil
	}
	v := version{a.next.version.Session, a.next.version.Generation + 1}
	written := make(map[netip.Addr]datapath.NativePod, len(pods))
	var entries []podEntry
	for ip, id := range pods {
		written[ip] = a.written[ip]
		if !same(id, written[ip]) {
			written[ip] = datapath.NativePod{Identity: id, Generation: v.Generation}
		}
		entries = append(entries, podEntry{ip.As16(), uint32(id)})
	}
	if err := kernel.SetPods(written); err != nil {
		a.written = nil
		return err
	}
	a.written = written
	a.next = announcement{v, slices.Collect(slices.Chunk(entries, podsPerPart))}
	if len(entries) == 0 {
		a.next.parts = [][]podEntry{nil}
	}
	return nil
}

// inbox assembles another node's announcements.
type inbox struct {
	token uint64
	// held is the announcement in the kernel.
	held version
	// pods has its IPs, sorted, by IP family.
	pods [2][]netip.Addr
	// parts are those of the incomplete announcement.
	incomplete version
	parts      map[uint16][]podEntry
}

// add reports whether a part completes an announcement.
func (in *inbox) add(m message) bool {
	if m.Token != in.token {
		return false
	}
	if in.parts == nil || in.incomplete != m.Version {
		in.incomplete = m.Version
		in.parts = map[uint16][]podEntry{}
	}
	in.parts[m.Part] = m.pods
	return len(in.parts) == int(m.Parts)
}

// install writes the completed announcement to the kernel.
func (in *inbox) install(from *Node, kernel Kernel) error {
	v := in.incomplete
	parts := in.parts
	*in = inbox{token: rand.Uint64()}
	pods := Pods{}
	for _, part := range parts {
		for _, e := range part {
			ip := netip.AddrFrom16(e.IP).Unmap()
			id := identity.Number(e.Identity)
			if !from.maySendAs(ip, id) {
				return fmt.Errorf("the node has announced %s with identity %d, which cannot be its pod", ip, e.Identity)
			}
			pods[ip] = id
		}
	}
	if err := kernel.SetSources(from.Address, pods); err != nil {
		return err
	}

	in.held = v
	for _, ip := range slices.SortedFunc(maps.Keys(pods), netip.Addr.Compare) {
		in.pods[familyOf(ip)] = append(in.pods[familyOf(ip)], ip)
	}
	return nil
}
