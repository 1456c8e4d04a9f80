package peerapi

import (
	"cmp"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/history"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/observe/api"
)

// withStateAges sets the peers' StateSince.
func (s *API) withStateAges(peers []api.Peer) []api.Peer {
	seen := s.StatesSeen(peers)
	txn := s.Tables.DB.ReadTxn()

	for i := range peers {
		p := &peers[i]
		switch records.State(p.State) {
		case records.Joining, records.Left:
			p.StateSince = p.Since
		case records.Connected:
			p.StateSince = wait.Latest(wait.Latest(p.Since, seen[i]), s.Returned(p.Name))
		default:
			expired := firstExpired(s.Now(), p.CertExpires, p.PeerCertExpires)
			p.StateSince = cmp.Or(s.peerLostSince(txn, p.Name), expired, seen[i])
		}
	}
	return peers
}

// firstExpired returns the earliest expiry that has passed, or the zero time.
func firstExpired(now time.Time, expiries ...time.Time) (first time.Time) {
	for _, expiry := range expiries {
		if !expiry.IsZero() && expiry.Before(now) && (first.IsZero() || expiry.Before(first)) {
			first = expiry
		}
	}
	return first
}

// peerLostSince returns when gossip, this node's probes or the watch of its etcd lost a peer,
// or the zero time if none of them has.
func (s *API) peerLostSince(txn statedb.ReadTxn, peer string) time.Time {
	var probeFailures []time.Time
	var firstFailure time.Time
	for row := range s.Tables.Liveness.Prefix(txn, s.Tables.Liveness.ByKey(peer+"/")) {
		if l := row.Object; !l.ProbeFailed.IsZero() {
			probeFailures = append(probeFailures, l.ProbeFailed)
			if l.State == identity.NodeAlive && (firstFailure.IsZero() || l.ProbeFailed.Before(firstFailure)) {
				firstFailure = l.ProbeFailed
			}
		}
	}

	if row, _, ok := s.Tables.Reaches.Get(txn, s.Tables.Reaches.ByKey(peer)); ok {
		switch row.Object.State {
		case identity.Unreachable:
			return history.OutageStart(row.Object, probeFailures)
		case identity.ReachControlPlaneDown:
			return row.Object.Since
		}
	}

	if c := s.Channels.Get(peer); c != nil && !c.Store.Status().Connected {
		return c.Store.Status().LastContact
	}
	return firstFailure
}
