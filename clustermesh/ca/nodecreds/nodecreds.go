// Package nodecreds gives each node its own etcd user and certificate, and revokes
// them.
//
// The CA holder, which is the controller or "clustermesh kvstore", runs a
// [Service]. It authenticates a node, records what the node may publish in a
// [Grant], and signs the node's CSR. The embedded etcd checks each of the node's
// writes against [Rules]. In the agent, a [Renewer] stores and renews the
// certificate.
//
// This package is not a stable API.
package nodecreds

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/internal/iprange"
	"causeway/kvstore"
)

// Keys in etcd.
const (
	prefix = kvstore.PrivatePrefix + "credentials/"
	// ModeKey holds api.CredentialsMigrating or api.CredentialsPerNode as text. It
	// is absent while credentials are shared.
	ModeKey = prefix + "mode"
	// RevokedPrefix holds the revocations, which backups must include.
	RevokedPrefix = prefix + "revoked/"

	grantsPrefix = prefix + "nodes/"
	tokensPrefix = prefix + "tokens/"
	// groupTokensPrefix has the reusable tokens, by their names.
	groupTokensPrefix = prefix + "group-tokens/"
	// departedPrefix has a departure for each node whose grant was recently deleted.
	departedPrefix = prefix + "departed/"
	// migratedPrefix has a key for each node that has stopped using the shared user.
	migratedPrefix = prefix + "migrated/"
	// claimsKey changes with any grant's claims, which serializes those changes.
	claimsKey = prefix + "claims"
)

// Claims are the parts of the network that a node publishes as its own.
type Claims struct {
	Addresses []netip.Addr   `json:"addresses,omitempty"`
	PodCIDRs  []netip.Prefix `json:"podCIDRs,omitempty"`
}

func (c Claims) equal(other Claims) bool {
	return slices.Equal(c.Addresses, other.Addresses) && slices.Equal(c.PodCIDRs, other.PodCIDRs)
}

// beyond describes the first claim that is not within limit, or returns "".
func (c Claims) beyond(limit Claims) string {
	for _, a := range c.Addresses {
		if !slices.Contains(limit.Addresses, a) {
			return "address " + a.String()
		}
	}
	for _, p := range c.PodCIDRs {
		if !iprange.AnyContains(limit.PodCIDRs, p) {
			return "pod CIDR " + p.String()
		}
	}
	return ""
}

// overlap describes the first claim that other has too, or returns "".
func (c Claims) overlap(other Claims) string {
	for _, a := range c.Addresses {
		if slices.Contains(other.Addresses, a) {
			return "address " + a.String()
		}
	}
	for _, p := range c.PodCIDRs {
		if slices.ContainsFunc(other.PodCIDRs, p.Overlaps) {
			return "pod CIDR " + p.String()
		}
	}
	return ""
}

// Grant is the record of a node that has a credential. Nodes cannot write it. The claims are
// here and not in the certificate, because a connection keeps its certificate for as long as
// it is open.
type Grant struct {
	Node string `json:"node"`
	User string `json:"user"`
	// Object and UID identify the Node object. They are empty without Kubernetes.
	Object string `json:"object,omitempty"`
	UID    string `json:"uid,omitempty"`
	Claims
	// Expires is when its latest certificate does.
	Expires time.Time `json:"expires"`
	// Temporary is set if the node has joined with a group token.
	Temporary Temporary `json:"temporary,omitzero"`
}

func encode(record any) []byte {
	value, _ := json.Marshal(record) // Records have only strings, numbers and times.
	return value
}

// read returns the record at a key and its revision, which is 0 if there is none.
func read[T any](ctx context.Context, store kvstore.Store, key string) (record T, revision int64, err error) {
	entry, err := store.Get(ctx, key)
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
		return record, 0, nil
	case err != nil:
		return record, 0, err
	}
	if err := json.Unmarshal(entry.Value, &record); err != nil {
		return record, 0, fmt.Errorf("etcd key %s is damaged: %w", key, err)
	}
	return record, entry.Revision, nil
}

// readAll returns the valid records under a prefix.
func readAll[T any](ctx context.Context, store kvstore.Store, prefix string) (all []T, err error) {
	entries, err := store.List(ctx, prefix)
	for _, e := range entries {
		var record T
		if json.Unmarshal(e.Value, &record) == nil {
			all = append(all, record)
		}
	}
	return all, err
}

func put(key string, record any) kvstore.Op {
	return kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: encode(record)}
}

// untilSettled repeats an attempt that lost a race for a key.
func untilSettled(attempt func() error) (err error) {
	for range 8 {
		err = attempt()
		if !errors.Is(err, kvstore.ErrConflict) {
			break
		}
	}
	return err
}
