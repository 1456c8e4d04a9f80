package gossip

import (
	"slices"
	"sync"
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
	// answering has the addresses whose pull is being answered. It is used without the lock.
	answering sync.Map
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

// handlePull sends the requested signers' entries. There can be thousands, so they are sorted and
// encoded in the background. A member that pulls again meanwhile has to wait for its next sync.
func (r *replicator) handlePull(pool string, request pull) {
	p := r.pools.active[pool]
	address := r.dir.pullerAddress(request)
	if p == nil || !r.dir.knownAddress(address) {
		return
	}
	if _, busy := r.answering.LoadOrStore(address, true); busy {
		return
	}

	entries := r.ledger.signedBy(request.Signers, r.sharedIn(pool))
	r.deferred.add(func() {
		p.wg.Go(func() {
			defer r.answering.Delete(address)

			for _, batch := range inBatches(byKey(entries)) {
				if !p.sendReliable(address, message(batch[0].messageType(), batch)) {
					return
				}
			}
		})
	})
}

// inBatches splits deltas into the contents of messages.
func inBatches(deltas []Delta) (batches [][]Delta) {
	const overhead = 200

	first := 0
	size := 0
	for i, d := range deltas {
		size += len(d.Value) + overhead
		if i > first && (size > maxPullResponse || d.messageType() != deltas[first].messageType()) {
			batches = append(batches, deltas[first:i])
			first = i
			size = len(d.Value) + overhead
		}
	}

	if first < len(deltas) {
		batches = append(batches, deltas[first:])
	}
	return batches
}
