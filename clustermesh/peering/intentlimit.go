package peering

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/identity/pki"
	"causeway/internal/intent"
	"causeway/internal/problem"
)

// Every node has the intents of all former peers, so their number is bounded. A limit
// never expires to make room: new clusters are rejected instead.

const (
	maxIntents = 4096
	// intentRetention is how long an intent that limits nothing still overrides older
	// copies. By then, the certificates in those have expired.
	intentRetention = pki.LeafValidity
)

// forgotten reports whether the peer is gone, and would connect like a new cluster.
func (i storedIntent) forgotten() bool {
	return i.Link.Value.State == intent.Ended && !i.Lost && !i.Scope().Limited() && !i.DeniesRelay()
}

// expired reports whether the intent is to be deleted, in etcd and in each copy.
func (s peerState) expired(now time.Time) bool {
	last := time.UnixMicro(max(s.Link.Version, s.Export.Version, s.Import.Version, s.Relay.Version))
	return s.record == nil && s.forgotten() && now.Sub(last) > intentRetention
}

// checkRoom rejects a new cluster if there are too many intents. Forgotten ones count
// only against an introduction, of which a peer can cause any number.
func (r *recordStore) checkRoom(ctx context.Context, earlier snapshot, introduced bool) error {
	if earlier.intentRevision != 0 {
		return nil
	}
	all, err := r.intents(ctx)
	if !introduced {
		all = slices.DeleteFunc(all, storedIntent.forgotten)
	}
	if len(all) >= maxIntents {
		return fmt.Errorf("cluster %s %w", r.Self.Cluster, errTooManyIntents)
	}
	return err
}

var errTooManyIntents = fmt.Errorf("remembers %d current and former peers, which is the limit: "+
	"run clustermesh peers forget there for some that its status lists, and connect with a token", maxIntents)

// formerPeersProblem warns before the limit is reached, and otherwise returns nothing.
func formerPeersProblem(all []peerState) problem.List {
	var used int
	var former []string
	for _, s := range all {
		if s.forgotten() {
			continue
		}
		used++
		if s.record == nil && !s.Lost && len(former) < maxNamed {
			former = append(former, s.Peer)
		}
	}
	if used < maxIntents*9/10 {
		return nil
	}
	return problem.List{problem.New(problem.Peer,
		"this cluster remembers %d current and former peers, and rejects new ones at %d",
		used, maxIntents).
		Fix("run clustermesh peers forget for clusters that no longer exist, such as %s",
			strings.Join(former, ", "))}
}

// FormerPeers names the first clusters whose limits have outlasted their connection.
// It needs a running [Decisions.WatchAccess].
func (d *Decisions) FormerPeers() (names []string) {
	for _, s := range d.memory.states() {
		if (s.record == nil || s.record.State == Left) && !s.Lost && !s.forgotten() && len(names) < maxNamed {
			names = append(names, s.Peer)
		}
	}
	return names
}
