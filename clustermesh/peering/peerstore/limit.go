package peerstore

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/intent"
	"causeway/internal/problem"
)

// Every node has the intents of all former peers, so their number is bounded. A limit
// never expires to make room: new clusters are rejected instead.

const (
	MaxIntents = 4096
	// IntentRetention is how long an intent that limits nothing still overrides older
	// copies. By then, the certificates in those have expired.
	IntentRetention = pki.LeafValidity
)

// Forgotten reports whether the peer is gone, and would connect like a new cluster.
func (i StoredIntent) Forgotten() bool {
	return i.Link.Value.State == intent.Ended && !i.Lost && !i.Scope().Limited() && !i.DeniesRelay()
}

// expired reports whether the intent is to be deleted, in etcd and in each copy.
func (s State) expired(now time.Time) bool {
	last := time.UnixMicro(max(s.Link.Version, s.Export.Version, s.Import.Version, s.Relay.Version))
	return s.Record == nil && s.Forgotten() && now.Sub(last) > IntentRetention
}

// CheckRoom rejects a new cluster if there are too many intents. Forgotten ones count
// only against an introduction, of which a peer can cause any number.
func (r *Store) CheckRoom(ctx context.Context, earlier Snapshot, introduced bool) error {
	if earlier.IntentRevision != 0 {
		return nil
	}
	all, err := r.Intents(ctx)
	if !introduced {
		all = slices.DeleteFunc(all, StoredIntent.Forgotten)
	}
	if len(all) >= MaxIntents {
		return fmt.Errorf("cluster %s %w", r.Self.Cluster, ErrTooManyIntents)
	}
	return err
}

var ErrTooManyIntents = fmt.Errorf("remembers %d current and former peers, which is the limit: "+
	"run clustermesh peers forget there for some that its status lists, and connect with a token", MaxIntents)

// FormerPeersProblem warns before the limit is reached, and otherwise returns nothing.
func FormerPeersProblem(all []State) problem.List {
	var used int
	var former []string
	for _, s := range all {
		if s.Forgotten() {
			continue
		}
		used++
		if s.Record == nil && !s.Lost && len(former) < records.MaxNamed {
			former = append(former, s.Peer)
		}
	}
	if used < MaxIntents*9/10 {
		return nil
	}
	return problem.List{problem.New(problem.Peer,
		"this cluster remembers %d current and former peers, and rejects new ones at %d",
		used, MaxIntents).
		Fix("run clustermesh peers forget for clusters that no longer exist, such as %s",
			strings.Join(former, ", "))}
}
