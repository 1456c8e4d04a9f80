package peering

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/kvstore"
)

// Before two clusters share a link key, one of them enters the other's transit
// port as a guest, which reaches only the peering API. The guest key is derived
// from a token or from a Peering's secret. Nodes can read it, but cannot recover
// the secret that the peering API asks for.

const (
	guestsPrefix = HoldersPrefix + "transit/guests/"
	// transitEndpointsKey has the addresses of the transit Service, as JSON.
	transitEndpointsKey = HoldersPrefix + "transit/endpoints"
	// peeringGuest and a peer's name are the ID of a Peering's guest.
	peeringGuest = "peering-"
	// guestLinger lets the guest of a used token finish or roll back its connect.
	guestLinger = joiningTTL
)

// Guest may open streams to the peering API through the transit port.
type Guest struct {
	ID      string    `json:"id"`
	Key     []byte    `json:"key"`
	Expires time.Time `json:"expires"`
	// Hub is the peer through which the guest may also arrive.
	Hub string `json:"hub,omitempty"`
}

// noExpiry is the expiry of a Peering's guest, which is deleted with the Peering
// instead.
var noExpiry = time.Date(2200, time.January, 1, 0, 0, 0, 0, time.UTC)

func guestKey(secret []byte) []byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("causeway transit guest"))
	return mac.Sum(nil)
}

func putGuest(id string, secret []byte, hub string, expires time.Time) kvstore.Op {
	return kvstore.Op{
		Kind: kvstore.OpPut, Key: guestsPrefix + id, Value: encode(Guest{id, guestKey(secret), expires.UTC(), hub}),
	}
}

// listGuests implements [Service.TransitGuests].
func (h *holderDirectory) listGuests() []Guest {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.SortedFunc(maps.Values(h.guests), func(a, b Guest) int { return cmp.Compare(a.ID, b.ID) })
}

// ownTransit returns the configured transit addresses, or else the published ones.
func (h *holderDirectory) ownTransit(configured []string) []string {
	if len(configured) > 0 {
		return configured[:min(len(configured), maxEndpoints)]
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.transit
}

// applyTransit handles an event if it is about transit. h.mu must be held.
func (h *holderDirectory) applyTransit(e kvstore.Event) (handled bool) {
	switch {
	case e.Key == transitEndpointsKey:
		h.transit = nil
		if json.Unmarshal(e.Value, &h.transit) != nil || checkEndpoints(h.transit) != nil {
			h.transit = nil
		}
	case strings.HasPrefix(e.Key, guestsPrefix):
		delete(h.guests, e.Key)
		var g Guest
		if e.Kind == kvstore.EventPut && json.Unmarshal(e.Value, &g) == nil && len(g.Key) == sha256.Size {
			if h.guests == nil {
				h.guests = map[string]Guest{}
			}
			h.guests[e.Key] = g
		}
	default:
		return false
	}
	return true
}

// PublishTransit sets the transit addresses that the cluster advertises unless its
// agents have peering.transitEndpoints. Without endpoints, it withdraws them.
func PublishTransit(ctx context.Context, store kvstore.Store, endpoints []string) error {
	endpoints = endpoints[:min(len(endpoints), maxEndpoints)]
	if err := checkOptionalEndpoints(endpoints); err != nil {
		return err
	}
	if len(endpoints) == 0 {
		return store.Txn(ctx, nil, []kvstore.Op{{Kind: kvstore.OpDelete, Key: transitEndpointsKey}})
	}
	return putIfChanged(ctx, store, transitEndpointsKey, encode(endpoints))
}

func putIfChanged(ctx context.Context, store kvstore.Store, key string, value []byte) error {
	old, err := store.Get(ctx, key)
	if (err != nil && !errors.Is(err, kvstore.ErrNotFound)) || string(old.Value) == string(value) {
		return err
	}
	return store.Put(ctx, key, value)
}

// pruneGuests deletes the guests for which gone is true.
func (s *tokenStore) pruneGuests(ctx context.Context, gone func(Guest) bool) error {
	entries, err := s.Store.List(ctx, guestsPrefix)
	for _, e := range entries {
		var g Guest
		if err == nil && (json.Unmarshal(e.Value, &g) != nil || gone(g)) {
			err = s.Store.Delete(ctx, e.Key)
		}
	}
	if err != nil {
		return fmt.Errorf("delete old guest keys: %w", err)
	}
	return nil
}

// admitDeclared makes the declared peers guests, and removes the guests of
// former ones.
func (s *tokenStore) admitDeclared(ctx context.Context, all []Declaration) error {
	declared := map[string]bool{}
	for _, d := range all {
		if d.Check(s.Self.Cluster) != nil {
			continue
		}
		declared[d.Peer] = true
		op := putGuest(peeringGuest+d.Peer, d.Secret, d.Via, noExpiry)
		if err := putIfChanged(ctx, s.Store, op.Key, op.Value); err != nil {
			return err
		}
	}
	return s.pruneGuests(ctx, func(g Guest) bool {
		peer, ok := strings.CutPrefix(g.ID, peeringGuest)
		return ok && !declared[peer]
	})
}
