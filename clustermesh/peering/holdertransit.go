package peering

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/tokens"
	"causeway/kvstore"
)

// listGuests implements [Service.TransitGuests].
func (h *holderDirectory) listGuests() []tokens.Guest {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.SortedFunc(maps.Values(h.guests), func(a, b tokens.Guest) int { return cmp.Compare(a.ID, b.ID) })
}

// ownTransit returns the configured transit addresses, or else the published ones.
func (h *holderDirectory) ownTransit(configured []string) []string {
	if len(configured) > 0 {
		return configured[:min(len(configured), hostport.Max)]
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.transit
}

// applyTransit handles an event if it is about transit. h.mu must be held.
func (h *holderDirectory) applyTransit(e kvstore.Event) (handled bool) {
	switch {
	case e.Key == tokens.TransitEndpointsKey:
		h.transit = nil
		if json.Unmarshal(e.Value, &h.transit) != nil || hostport.CheckList(h.transit) != nil {
			h.transit = nil
		}
	case strings.HasPrefix(e.Key, tokens.GuestsPrefix):
		delete(h.guests, e.Key)
		var g tokens.Guest
		if e.Kind == kvstore.EventPut && json.Unmarshal(e.Value, &g) == nil && len(g.Key) == sha256.Size {
			if h.guests == nil {
				h.guests = map[string]tokens.Guest{}
			}
			h.guests[e.Key] = g
		}
	default:
		return false
	}
	return true
}
