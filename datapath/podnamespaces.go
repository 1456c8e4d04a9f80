package datapath

import (
	"errors"
	"fmt"

	"causeway/identity"
)

// namespaceSet maintains a map from pods' network namespace cookies to their interface
// indexes, for the socket programs. [EndpointMap]'s lock guards it.
type namespaceSet struct {
	t *table[uint64, uint32]
	// cookies holds the map's keys, by interface index.
	cookies map[uint32]uint64
}

// restore adopts the entries of a previous agent.
func (s *namespaceSet) restore() (err error) {
	s.cookies = map[uint32]uint64{}
	for cookie, link := range s.t.all(&err) {
		s.cookies[link] = cookie
	}
	return err
}

func (s *namespaceSet) has(link uint32) bool {
	_, has := s.cookies[link]
	return has
}

func (s *namespaceSet) add(link uint32, cookie uint64) error {
	if err := s.t.put(cookie, link); err != nil {
		return err
	}
	s.cookies[link] = cookie
	return nil
}

func (s *namespaceSet) remove(link uint32) error {
	cookie, has := s.cookies[link]
	if !has {
		return nil
	}
	delete(s.cookies, link)
	if owner, _, err := s.t.get(cookie); err != nil || owner != link {
		return err // The pod's veth was replaced.
	}
	return s.t.del(cookie)
}

// prune removes the pods whose interface is not in use.
func (s *namespaceSet) prune(used map[uint32]bool) (err error) {
	for link := range s.cookies {
		if !used[link] {
			err = errors.Join(err, s.remove(link))
		}
	}
	return err
}

// updateSidecar adds a pod to the map of bpf/lib/sidecars.h or removes it, as its Sidecar field says.
func (m *EndpointMap) updateSidecar(ep identity.Endpoint) error {
	link := uint32(ep.IfIndex)
	if !ep.Sidecar {
		return m.sidecars.remove(link)
	}
	if m.sidecars.has(link) {
		return nil
	}

	cookie, err := podCookie(ep)
	if err == nil {
		err = m.sidecars.add(link, cookie)
	}

	if err != nil {
		return fmt.Errorf("endpoint %s: its sidecar would see backends instead of cluster IPs: %w",
			ep.ID(), err)
	}
	return nil
}

// addPodLink adds a pod to the map of bpf/lib/udp_stand_ins.h.
func (m *EndpointMap) addPodLink(ep identity.Endpoint) error {
	if ep.NetNS == "" {
		return nil
	}

	// The pod's sockets rely on the program once it is in the map.
	if err := m.attachInside(ep); err != nil {
		return fmt.Errorf("endpoint %s: %w", ep.ID(), err)
	}

	link := uint32(ep.IfIndex)
	if m.podLinks.has(link) {
		return nil
	}

	cookie, err := podCookie(ep)
	if err != nil {
		return nil // The pod is being deleted, or has no sockets on this kernel.
	}
	if err := m.podLinks.add(link, cookie); err != nil {
		return fmt.Errorf("endpoint %s: record its network namespace: %w", ep.ID(), err)
	}
	return nil
}
