package datapath

import (
	"errors"
	"time"

	"causeway/identity"
)

// hiddenSockets maintains the map of bpf/lib/peer_scope_backends.h. [ScopeMap]'s lock
// guards it.
type hiddenSockets struct {
	t table[uint64, uint32]
	// cookies caches the pods' keys, because finding one enters the pod's namespace.
	cookies map[sandbox]uint64
}

type sandbox struct {
	link    int
	created time.Time
}

// SetHidden names the pods that are hidden from any peer, so that their sockets avoid
// that peer's backends. If complete is false, the previous pods stay too. It acts on
// the calling thread's network namespace.
func (m *ScopeMap) SetHidden(pods []identity.Endpoint, complete bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	h := &m.hidden
	cookies := map[sandbox]uint64{}
	wanted := map[uint64]uint32{}
	for _, ep := range pods {
		key := sandbox{ep.IfIndex, ep.Created}
		cookie, known := h.cookies[key]
		if !known {
			var err error
			if cookie, err = podCookie(ep); err != nil {
				continue // The pod is being deleted, or has no sockets on this kernel.
			}
		}
		cookies[key] = cookie
		wanted[cookie] = uint32(ep.Identity)
	}
	h.cookies = cookies

	var err error
	var stale []uint64
	for cookie, number := range h.t.all(&err) {
		if want, ok := wanted[cookie]; ok && want == number {
			delete(wanted, cookie)
		} else if !ok && complete {
			stale = append(stale, cookie)
		}
	}

	for _, cookie := range stale {
		err = errors.Join(err, h.t.del(cookie))
	}

	for cookie, number := range wanted {
		err = errors.Join(err, h.t.put(cookie, number))
	}
	return err
}
