package relay

import (
	"sync/atomic"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

// A node's session gets no frames once it has sent no probe for sessionSilence,
// and is closed after sessionTimeout.
const (
	sessionSilence = 5 * idleProbe / 2
	sessionTimeout = 10 * time.Second
)

// member is a node of a hub's own cluster. The hub sends only to sessions that
// such a node has opened, never to an address that a frame names.
type member struct {
	hub   *hub
	id    wire.NodeID
	key   []byte
	grant *grant
	// sessions is indexed by slot.
	sessions [wire.AnySlot + 1]atomic.Pointer[path]
}

func (m *member) attach(p *path) bool {
	if p.remote.Slot > wire.AnySlot {
		return false
	}
	retire(m.sessions[p.remote.Slot].Swap(p))
	return true
}

func (m *member) each(f func(*path)) {
	for i := range m.sessions {
		if p := m.sessions[i].Load(); p != nil && !p.closed() {
			f(p)
		}
	}
}

// session returns the live session that receives for a slot, or nil. m may be nil.
func (m *member) session(slot uint8) *path {
	if m == nil {
		return nil
	}
	now := clock(time.Now())
	for _, i := range [...]uint8{slot, wire.AnySlot} {
		if p := m.sessions[i].Load(); p != nil && !p.closed() && now-p.lastProbe.Load() < int64(sessionSilence) {
			return p
		}
	}
	return nil
}

func (m *member) receive(from *path, h wire.Header, run wire.Run) {
	t := m.hub.tables.Load()
	switch {
	case h.Kind == wire.Ping:
		for _, used := range from.pong(run, *m.hub.reaches.Load()) {
			if p := t.byID[used]; p != nil {
				p.busy.Store(true)
			}
		}
	case h.Kind == wire.Data && t.byID[h.Peer] != nil:
		h.Src = m.id
		t.byID[h.Peer].send(h, run)
	case h.Kind == wire.Data:
		m.hub.drops.add(dropNoPath, run.Len())
	case h.Kind == wire.Handover && t.relays[m.id]:
		m.hub.toNode(h, run, false)
	case h.Kind == wire.Handover:
		m.hub.drops.add(dropUnauthenticated, run.Len())
	}
}
