package peering

import (
	"bytes"
	"cmp"
	"context"
	"errors"

	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/rtt"
)

// Repair compares the gossip keys with a peer's, and sends this cluster's if they are
// newer. Agents of both clusters call it while gossip between them is down. They do so
// every 3 s, and the keys are sent even if other clusters are down.
func (g GossipKeys) Repair(ctx context.Context, peer string) error {
	return g.role.repairKeys(ctx, peer)
}

func (k *keyRotator) repairKeys(ctx context.Context, peer string) error {
	p, found, err := k.records.Get(ctx, peer)
	if err != nil || !found || p.State != records.Connected {
		return err
	}
	// The peer passes requests on only to the clusters that this one cannot reach.
	peers, err := k.records.List(ctx)
	if err != nil {
		return err
	}
	covered := []string{k.Self.Cluster}
	for _, other := range peers {
		covered = append(covered, other.Name())
	}
	theirs, err := k.describePeer(ctx, p.Peer, covered)
	if err != nil {
		return err
	}
	if _, err := awaitUnlocked(ctx, k.Config, "", 0); err != nil {
		return err
	}
	ring, err := k.ring(ctx)
	switch {
	case err != nil || bytes.Equal(gossipkeys.Hash(ring), theirs.Ring):
		return err
	case cmp.Or(cmp.Compare(ring.At, theirs.RingAt), bytes.Compare(gossipkeys.Hash(ring), theirs.Ring)) < 0:
		return nil // The peer's agents ask it to send its newer keys.
	}
	req := &rpc.KeyringRequest{At: max(ring.At, theirs.RingAt+1), Keys: ring.Keys, Covered: covered}
	k.Log.Info("sending the gossip keys to a peer that has older ones", "cluster", peer)
	// If the peer was rebuilt, its old disks have these keys, and it has forgotten any
	// rotation that was due.
	return errors.Join(k.rings.sendRing(ctx, p.Peer, req),
		k.Store.Put(ctx, gossipkeys.ExpiryKey, gossipkeys.ExposedExpiry(k.Now())))
}

// describePeer returns the first member of a peer's survey, which is the peer.
func (k *keyRotator) describePeer(
	ctx context.Context, p records.Peer, covered []string,
) (theirs mergeplan.Member, err error) {
	ctx, cancel := k.client.Network.WithTimeout(ctx, p.Name(), requestTimeout, rtt.Request)
	defer cancel()
	err = k.client.Call(ctx, p, func(l *rpc.Link) error {
		events, err := rpc.NewMergesClient(l.GRPC).Survey(ctx, &rpc.SurveyRequest{Covered: covered, Isolated: true})
		if err != nil {
			return err
		}
		first, err := events.Recv()
		if err == nil {
			theirs, err = mergeplan.ParseMember(first.GetMember())
		}
		return err
	})
	return theirs, err
}
