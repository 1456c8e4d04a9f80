package relay

import (
	"bytes"
	"net/netip"
	"sync"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

const (
	// WireGuard's handshake initiation: its first byte and its size.
	initiationType, initiationSize = 1, 148
	// holdFor ends before the other node starts a handshake of its own, because
	// two initiations that cross both fail.
	holdFor = 400 * time.Millisecond
	maxHeld = 4096
)

func isHandshake(run wire.Run) bool {
	return len(run.Bytes) == wire.HeaderSize+initiationSize && run.Bytes[wire.HeaderSize] == initiationType
}

// heldHandshakes keeps the handshake initiations for which there is no path yet.
// WireGuard often learns of a node a moment before its edge does, and a lost
// initiation is repeated only after a second.
type heldHandshakes struct {
	mu   sync.Mutex
	held map[heldKey]heldHandshake
}

type heldKey struct {
	slot uint8
	to   netip.Addr
}

type heldHandshake struct {
	run   wire.Run
	since time.Time
}

// hold keeps a run if it is an initiation, and reports whether it did.
func (h *heldHandshakes) hold(slot uint8, to netip.Addr, run wire.Run) bool {
	if !isHandshake(run) {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.held == nil {
		h.held = map[heldKey]heldHandshake{}
	}
	if len(h.held) >= maxHeld {
		return false
	}
	h.held[heldKey{slot, to}] = heldHandshake{wire.Run{Bytes: bytes.Clone(run.Bytes), Size: run.Size}, time.Now()}
	return true
}

func (h *heldHandshakes) retry(now time.Time, send func(uint8, netip.Addr, wire.Run) (reason, bool)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for key, held := range h.held {
		if now.Sub(held.since) >= holdFor {
			delete(h.held, key)
		} else if _, sent := send(key.slot, key.to, held.run); sent {
			delete(h.held, key)
		}
	}
}
