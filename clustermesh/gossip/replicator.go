package gossip

import (
	"slices"
	"time"

	"causeway/identity"
)

// replicator distributes deltas. It signs and broadcasts this node's, and repairs
// gaps in other members' ledgers through push/pull syncs.
type replicator struct {
	cfg      *Config
	dir      *directory
	pools    *poolSet
	deferred *callQueue
	ledger   *ledger
	// confined is true if the mesh pool may have a member with a scope from this
	// cluster. Other clusters' unsealed entries are then not relayed there.
	confined bool
	// warned is when a full ledger was last logged.
	warned time.Time
}

// publish signs, stores and gossips one of this node's deltas.
func (r *replicator) publish(d Delta, urgent bool, now time.Time) {
	d.Cluster = r.cfg.Self.Cluster
	d.Node = r.cfg.Self.Node
	d.sign(r.cfg.SigningKey)
	if !r.ledger.isNew(&d) {
		return
	}
	if err := r.ledger.put(d, now); err != nil {
		if now.Sub(r.warned) >= entryRetention {
			r.warned = now
			r.cfg.Log.Warn("failed to publish through gossip, so only etcd carries further entries", "error", err)
		}
		return
	}
	r.broadcast(d, "", urgent)
}

// broadcast gossips a delta in both pools. An urgent delta is also pushed
// immediately to some members of each pool that it did not come from.
func (r *replicator) broadcast(d Delta, via string, urgent bool) {
	msg := message(d.messageType(), []Delta{d})
	for name, p := range r.pools.active {
		if !r.sharedIn(name)(&d) {
			continue
		}
		r.deferred.add(func() {
			p.broadcast(&d, msg)
			if urgent && via != name {
				p.push(msg, urgentMembers)
			}
		})
	}
}

// sharedIn returns the filter for the deltas that a pool's members exchange.
func (r *replicator) sharedIn(pool string) func(*Delta) bool {
	return func(d *Delta) bool {
		if pool == clusterPool {
			return true
		}
		if d.kind() != kindFacts {
			return !d.local && (!r.confined || !d.isEntry())
		}
		return r.ledger.hasSharedFacts(d)
	}
}

// localState returns this node's side of a push/pull sync.
func (r *replicator) localState(pool string) []byte {
	sender := []digest{{Signer: r.cfg.Self}} // see state.sender
	digests := append(sender, r.ledger.digests(r.sharedIn(pool))...)
	return encode(&state{ReplyTo: r.dir.ownAddress(pool), Digests: digests})
}

// handleState pulls the entries for which another member's digests differ.
func (r *replicator) handleState(e event) {
	var s state
	if err := decode(e.payload, &s); err != nil {
		r.cfg.Log.Debug("invalid state exchange", "error", err)
		return
	}
	lacking := slices.DeleteFunc(r.ledger.differing(s.Digests, r.sharedIn(e.pool)), func(n identity.NodeName) bool {
		return !r.dir.inMesh(n.Cluster)
	})
	if len(lacking) > 0 {
		r.pools.reply(e.pool, r.dir.replyAddress(s.sender(), s.ReplyTo), message(msgPull, &pull{
			ReplyTo: r.dir.pullReplyTo(e.pool, s.sender()), Signers: lacking,
		}))
	}
}

// maxPullResponse limits the size of one response to a pull, in bytes.
const maxPullResponse = 256 << 10

// handlePull sends the requested signers' entries.
func (r *replicator) handlePull(pool string, p pull) {
	var batch []Delta
	size := 0
	flush := func() {
		if len(batch) > 0 {
			r.pools.reply(pool, r.dir.pullerAddress(p), message(batch[0].messageType(), batch))
		}
		batch = nil
		size = 0
	}
	for _, d := range r.ledger.bySigners(p.Signers, r.sharedIn(pool)) {
		size += len(d.Value) + 200
		if size > maxPullResponse || (len(batch) > 0 && batch[0].messageType() != d.messageType()) {
			flush()
			size = len(d.Value) + 200
		}
		batch = append(batch, d)
	}
	flush()
}
