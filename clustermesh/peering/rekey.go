package peering

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
)

// Replacing a link key takes three steps, each in both clusters, so that every
// transit node accepts the key that another one uses. The newest key always wins,
// which lets both clusters run a replacement at once.

// rekeyPause is the time for a step to reach the transit nodes.
const rekeyPause = 1500 * time.Millisecond

// newLinkKey returns a key that is newer than the given ones. The low half of its
// ID is random, to order the keys of concurrent replacements.
func newLinkKey(after []LinkKey) LinkKey {
	raw := make([]byte, linkKeySize+4)
	_, _ = rand.Read(raw) // never fails
	var generation uint64
	for _, k := range after {
		generation = max(generation, k.ID>>32)
	}
	return LinkKey{
		ID: (generation+1)<<32 | uint64(binary.BigEndian.Uint32(raw[linkKeySize:])), Key: raw[:linkKeySize:linkKeySize],
	}
}

func transitKeyOf(k LinkKey) *TransitKey { return &TransitKey{Id: k.ID, Key: k.Key} }

// linkKeyOf returns the key of a request, which needs one only for transit.
func linkKeyOf(path PathChoice, m *TransitKey) (LinkKey, error) {
	if path.byTransit() && (len(m.GetKey()) != linkKeySize || m.GetId() >= 1<<62) {
		return LinkKey{}, reject(codes.InvalidArgument, Refusal_UNKNOWN, "the link key is invalid")
	}
	return LinkKey{ID: m.GetId(), Key: m.GetKey()}, nil
}

// rekeyed returns the keys after a step: the one in use, then the others, newest first.
func rekeyed(keys []LinkKey, step RekeyRequest_Step, key LinkKey) []LinkKey {
	if !slices.ContainsFunc(keys, func(k LinkKey) bool { return k.ID <= key.ID }) {
		return keys // a newer replacement has finished
	}
	used := keys[0]
	if step != RekeyRequest_ACCEPT && key.ID > used.ID {
		used = key
	}
	others := append(slices.Clone(keys), key)
	slices.SortStableFunc(others, func(a, b LinkKey) int { return cmp.Compare(b.ID, a.ID) })
	others = slices.CompactFunc(others, func(a, b LinkKey) bool { return a.ID == b.ID })
	others = slices.DeleteFunc(others, func(k LinkKey) bool {
		return k.ID == used.ID || (step == RekeyRequest_ONLY && k.ID < key.ID)
	})
	if len(others) >= maxLinkKeys {
		// After failed attempts, the peer may still use the oldest.
		others = slices.Delete(others, maxLinkKeys-2, len(others)-1)
	}
	return slices.Insert(others, 0, used)
}

func applyRekey(ctx context.Context, r *recordStore, p Peer, step RekeyRequest_Step, key LinkKey) error {
	return r.update(ctx, p, func(p *Peer) {
		if p.Transit != nil {
			p.Transit.Keys = rekeyed(p.Transit.Keys, step, key)
		}
	})
}

// Rekey applies a step to the caller's record. Like Restrict, it always needs a proof.
func (h pathsServer) Rekey(ctx context.Context, req *RekeyRequest) (*RekeyResponse, error) {
	p, err := h.v.connectionOf(ctx)
	if err == nil {
		err = h.v.checkProof(ctx, p.Peer)
	}
	if err != nil {
		return nil, err
	}
	key, err := linkKeyOf(ChooseTransit, req.GetKey())
	if err != nil {
		return nil, err
	}
	if _, known := RekeyRequest_Step_name[int32(req.GetStep())]; !known || p.Transit == nil {
		return nil, reject(codes.FailedPrecondition, Refusal_UNKNOWN,
			"the step is unknown, or the connection does not use transit nodes")
	}
	if err := applyRekey(ctx, h.v.records, p.Peer, req.GetStep(), key); err != nil {
		return nil, h.v.localFailure(err)
	}
	return &RekeyResponse{}, nil
}

// rekey replaces the link key of a transit peer. The peer takes each step first,
// so a failure never leaves this cluster with a key that the peer rejects.
func (h *Holder) rekey(ctx context.Context, p Peer) error {
	key := newLinkKey(p.Transit.Keys)
	for _, step := range []RekeyRequest_Step{RekeyRequest_ACCEPT, RekeyRequest_USE, RekeyRequest_ONLY} {
		if step != RekeyRequest_ACCEPT && !wait.Sleep(ctx, h.rekeyPause) {
			return ctx.Err()
		}
		err := h.client.requestRekey(ctx, p, step, key)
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
func (c *peerClient) requestRekey(ctx context.Context, p Peer, step RekeyRequest_Step, key LinkKey) error {
	ctx, cancel := c.network.withTimeout(ctx, p.Name(), restrictTimeout, linkTrips+rtt.Request)
	defer cancel()
	for {
		err := c.call(ctx, p, func(l *link) error {
			_, err := NewPathsClient(l.GRPC).Rekey(ctx, &RekeyRequest{Step: step, Key: transitKeyOf(key)})
			return err
		})
		if code := codeOf(err); err == nil || (code != codes.OK && code != codes.Unavailable) ||
			!wait.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}
