package peering

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
)

// Replacing a link key takes three steps, each in both clusters, so that every
// transit node accepts the key that another one uses. The newest key always wins,
// which lets both clusters run a replacement at once.

// rekeyPause is the time for a step to reach the transit nodes.
const rekeyPause = 1500 * time.Millisecond

func transitKeyOf(k records.LinkKey) *rpc.TransitKey { return &rpc.TransitKey{Id: k.ID, Key: k.Key} }

// linkKeyOf returns the key of a request, which needs one only for transit.
func linkKeyOf(path records.PathChoice, m *rpc.TransitKey) (records.LinkKey, error) {
	if path.ByTransit() && (len(m.GetKey()) != records.LinkKeySize || m.GetId() >= 1<<62) {
		return records.LinkKey{}, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "the link key is invalid")
	}
	return records.LinkKey{ID: m.GetId(), Key: m.GetKey()}, nil
}

// rekeyed returns the keys after a step: the one in use, then the others, newest first.
func rekeyed(keys []records.LinkKey, step rpc.RekeyRequest_Step, key records.LinkKey) []records.LinkKey {
	if !slices.ContainsFunc(keys, func(k records.LinkKey) bool { return k.ID <= key.ID }) {
		return keys // a newer replacement has finished
	}
	used := keys[0]
	if step != rpc.RekeyRequest_ACCEPT && key.ID > used.ID {
		used = key
	}
	others := append(slices.Clone(keys), key)
	slices.SortStableFunc(others, func(a, b records.LinkKey) int { return cmp.Compare(b.ID, a.ID) })
	others = slices.CompactFunc(others, func(a, b records.LinkKey) bool { return a.ID == b.ID })
	others = slices.DeleteFunc(others, func(k records.LinkKey) bool {
		return k.ID == used.ID || (step == rpc.RekeyRequest_ONLY && k.ID < key.ID)
	})
	if len(others) >= records.MaxLinkKeys {
		// After failed attempts, the peer may still use the oldest.
		others = slices.Delete(others, records.MaxLinkKeys-2, len(others)-1)
	}
	return slices.Insert(others, 0, used)
}

func applyRekey(
	ctx context.Context, r *peerstore.Store, p records.Peer, step rpc.RekeyRequest_Step, key records.LinkKey,
) error {
	return r.Update(ctx, p, func(p *records.Peer) {
		if p.Transit != nil {
			p.Transit.Keys = rekeyed(p.Transit.Keys, step, key)
		}
	})
}

// Rekey applies a step to the caller's record. Like Restrict, it always needs a proof.
func (h pathsServer) Rekey(ctx context.Context, req *rpc.RekeyRequest) (*rpc.RekeyResponse, error) {
	p, err := h.v.connectionOf(ctx)
	if err == nil {
		err = h.v.checkProof(ctx, p.Peer)
	}
	if err != nil {
		return nil, err
	}
	key, err := linkKeyOf(records.ChooseTransit, req.GetKey())
	if err != nil {
		return nil, err
	}
	if _, known := rpc.RekeyRequest_Step_name[int32(req.GetStep())]; !known || p.Transit == nil {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN,
			"the step is unknown, or the connection does not use transit nodes")
	}
	if err := applyRekey(ctx, h.v.records, p.Peer, req.GetStep(), key); err != nil {
		return nil, h.v.localFailure(err)
	}
	return &rpc.RekeyResponse{}, nil
}

// rekey replaces the link key of a transit peer. The peer takes each step first,
// so a failure never leaves this cluster with a key that the peer rejects.
func (h *Holder) rekey(ctx context.Context, p records.Peer) error {
	key := records.NewLinkKey(p.Transit.Keys)
	for _, step := range []rpc.RekeyRequest_Step{rpc.RekeyRequest_ACCEPT, rpc.RekeyRequest_USE, rpc.RekeyRequest_ONLY} {
		if step != rpc.RekeyRequest_ACCEPT && !wait.Sleep(ctx, h.rekeyPause) {
			return ctx.Err()
		}
		err := requestRekey(ctx, h.client, p, step, key)
		if err == nil {
			err = applyRekey(ctx, h.records, p, step, key)
		}
		if err != nil {
			return fmt.Errorf("replace the link key: %w", err)
		}
	}
	h.Log.Info("replaced the link key", "peer", p.Name())
	return nil
}

// requestRekey retries, because a step may close the link that carries its response.
func requestRekey(
	ctx context.Context, c *peerclient.Client, p records.Peer, step rpc.RekeyRequest_Step, key records.LinkKey,
) error {
	ctx, cancel := c.Network.WithTimeout(ctx, p.Name(), restrictTimeout, linkTrips+rtt.Request)
	defer cancel()
	for {
		err := c.Call(ctx, p, func(l *rpc.Link) error {
			_, err := rpc.NewPathsClient(l.GRPC).Rekey(ctx, &rpc.RekeyRequest{Step: step, Key: transitKeyOf(key)})
			return err
		})
		if code := rpc.CodeOf(err); err == nil || (code != codes.OK && code != codes.Unavailable) ||
			!wait.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}
