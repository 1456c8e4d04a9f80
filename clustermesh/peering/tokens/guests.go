package tokens

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/records"
	"causeway/kvstore"
)

// Before two clusters share a link key, one of them enters the other's transit
// port as a guest, which reaches only the peering API. The guest key is derived
// from a token or from a Peering's secret. Nodes can read it, but cannot recover
// the secret that the peering API asks for.

const (
	GuestsPrefix = records.HoldersPrefix + "transit/guests/"
	// TransitEndpointsKey has the addresses of the transit Service, as JSON.
	TransitEndpointsKey = records.HoldersPrefix + "transit/endpoints"
	// PeeringGuest and a peer's name are the ID of a Peering's guest.
	PeeringGuest = "peering-"
	// GuestLinger lets the guest of a used token finish or roll back its connect.
	GuestLinger = records.JoiningTTL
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

func GuestKey(secret []byte) []byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("causeway transit guest"))
	return mac.Sum(nil)
}

func PutGuest(id string, secret []byte, hub string, expires time.Time) kvstore.Op {
	return kvstore.Op{
		Kind: kvstore.OpPut, Key: GuestsPrefix + id, Value: records.Encode(Guest{id, GuestKey(secret), expires.UTC(), hub}),
	}
}

// PublishTransit sets the transit addresses that the cluster advertises unless its
// agents have peering.transitEndpoints. Without endpoints, it withdraws them.
func PublishTransit(ctx context.Context, store kvstore.Store, endpoints []string) error {
	endpoints = endpoints[:min(len(endpoints), hostport.Max)]
	if err := hostport.CheckOptional(endpoints); err != nil {
		return err
	}
	if len(endpoints) == 0 {
		return store.Txn(ctx, nil, []kvstore.Op{{Kind: kvstore.OpDelete, Key: TransitEndpointsKey}})
	}
	return putIfChanged(ctx, store, TransitEndpointsKey, records.Encode(endpoints))
}

func putIfChanged(ctx context.Context, store kvstore.Store, key string, value []byte) error {
	old, err := store.Get(ctx, key)
	if (err != nil && !errors.Is(err, kvstore.ErrNotFound)) || string(old.Value) == string(value) {
		return err
	}
	return store.Put(ctx, key, value)
}

// pruneGuests deletes the guests for which gone is true.
func (s *Store) pruneGuests(ctx context.Context, gone func(Guest) bool) error {
	entries, err := s.Store.List(ctx, GuestsPrefix)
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

// AdmitDeclared makes the declared peers guests, and removes the guests of
// former ones.
func (s *Store) AdmitDeclared(ctx context.Context, all []declaration.Declaration) error {
	declared := map[string]bool{}
	for _, d := range all {
		if d.Check(s.Self.Cluster) != nil {
			continue
		}
		declared[d.Peer] = true
		op := PutGuest(PeeringGuest+d.Peer, d.Secret, d.Via, noExpiry)
		if err := putIfChanged(ctx, s.Store, op.Key, op.Value); err != nil {
			return err
		}
	}
	return s.pruneGuests(ctx, func(g Guest) bool {
		peer, ok := strings.CutPrefix(g.ID, PeeringGuest)
		return ok && !declared[peer]
	})
}
