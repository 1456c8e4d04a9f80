package datapath

import (
	"fmt"

	"causeway/identity"
)

// sidecarSet maintains the map of bpf/lib/sidecars.h. [EndpointMap]'s lock guards it.
type sidecarSet struct {
	t *table[uint64, uint32]
	// cookies holds the map's keys, by interface index.
	cookies map[uint32]uint64
}

// restore adopts the entries of a previous agent.
func (s *sidecarSet) restore() (err error) {
	s.cookies = map[uint32]uint64{}
	for cookie, link := range s.t.all(&err) {
		s.cookies[link] = cookie
	}
	return err
}

// update adds or removes a pod, as its Sidecar field says.
func (s *sidecarSet) update(ep identity.Endpoint) error {
	link := uint32(ep.IfIndex)
	if !ep.Sidecar {
		return s.remove(link)
	}
	if _, has := s.cookies[link]; has {
		return nil
	}
	cookie, err := podCookie(ep)
	if err == nil {
		err = s.t.put(cookie, link)
	}
	if err != nil {
		return fmt.Errorf("endpoint %s: its sidecar would see backends instead of cluster IPs: %w", ep.ID(), err)
	}
	s.cookies[link] = cookie
	return nil
}

func (s *sidecarSet) remove(link uint32) error {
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
