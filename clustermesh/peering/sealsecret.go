package peering

import (
	"context"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/records"
	"causeway/internal/codec"
	"causeway/kvstore"
)

// sealSecretKey has the argument of [gossip.Gossip.SetSealSecret]. It never leaves the
// cluster, and is replaced at the end of each rotation of the gossip keys.
const sealSecretKey = records.HoldersPrefix + "seal-secret"

func newSealSecret() []byte { return records.Encode(gossip.NewKey()) }

// applySealSecret passes the seal secret to the agent, and tracks whether etcd has one.
func (h *holderDirectory) applySealSecret(batch kvstore.Batch) {
	if batch.Listed {
		h.hasSealSecret.CompareAndSwap(nil, new(false))
	}
	for _, e := range batch.Events {
		if e.Key != sealSecretKey {
			continue
		}
		h.hasSealSecret.Store(new(e.Kind != kvstore.EventDelete))
		var secret []byte
		if e.Kind != kvstore.EventDelete && codec.Unmarshal(e.Value, &secret) == nil &&
			h.Node != nil && h.Node.SealSecret != nil {
			h.Node.SealSecret(secret)
		}
	}
}

// ensureSealSecret creates the secret if etcd has gossip keys, but no secret.
func (k *keyRotator) ensureSealSecret(ctx context.Context, watched *holderDirectory) {
	if has := watched.hasSealSecret.Load(); has == nil || *has {
		return
	}
	if _, _, err := k.rings.readRing(ctx); err == nil {
		_ = k.Store.Create(ctx, sealSecretKey, newSealSecret()) // the next round tries again
	}
}
