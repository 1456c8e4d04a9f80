package clustermesh

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"strings"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/lb"
)

// ErrNameTaken means that another machine is using this node's name.
var ErrNameTaken = errors.New("node name is taken")

// errUnclaimed holds back other entries until this machine owns the node's
// name.
var errUnclaimed = errors.New("waiting for this node to claim its name in etcd")

// Publisher is the reconciler target that writes the publications table to the
// cluster's etcd.
type Publisher struct {
	Store kvstore.Store
	// Node is the local node.
	Node identity.Node
	// Assigned is true if the cluster ID was assigned automatically and can
	// therefore change. An etcd entry with a different ID for this cluster is
	// then considered stale.
	Assigned bool
	// NumberTaken, if not nil, is called when another node has this node's
	// number. It must not block.
	NumberTaken func()

	// verified is true if the etcd belongs to this cluster, and claimed if this
	// machine owns the node's name in it.
	verified, claimed bool
	// reserved is true once this machine owns the node's number. ranges holds
	// the pod CIDRs that the cluster entry is known to have.
	reserved bool
	ranges   []netip.Prefix
}

// Update writes a key. The cluster entry must succeed first, which prevents
// writes to another cluster's etcd. The node's number, if any, and its entry
// follow, unless another machine has them, and then all other keys.
func (p *Publisher) Update(ctx context.Context, pub table.Publication) error {
	if err := available(p.Store); err != nil {
		return err
	}

	switch {
	case pub.Key == identity.ClusterKey:
		err := p.updateCluster(ctx, pub)
		// Losing a race to add a range does not make the etcd another cluster's.
		p.verified = err == nil || (p.verified && errors.Is(err, kvstore.ErrConflict))
		p.ranges = nil
		return err
	case !p.verified:
		return errUnclaimed
	case pub.Key == identity.NumberKey(p.Node.Cluster, p.Node.Number):
		return p.reserve(ctx, pub)
	case p.Node.Numbered() && !p.reserved:
		return errUnclaimed
	case pub.Key == identity.NodeKey(p.Node.Cluster, p.Node.Name):
		return p.claim(ctx, pub)
	case !p.claimed:
		return errUnclaimed
	}
	if _, ip, ok := identity.ParseClaimKey(pub.Key); ok {
		if err := p.ensureRange(ctx, ip); err != nil {
			return err
		}
	}

	switch {
	case p.isSlice(pub):
		return p.Store.Txn(ctx, nil, []kvstore.Op{sliceOp(pub)})
	case pub.Leased:
		return p.Store.Put(ctx, pub.Key, []byte(pub.Value), kvstore.Leased)
	}
	return p.Store.Put(ctx, pub.Key, []byte(pub.Value))
}

// UpdateAll is Update for many keys. Consecutive slices share a transaction, because one pod
// can be a backend of thousands of Services.
func (p *Publisher) UpdateAll(ctx context.Context, pubs iter.Seq[table.Publication]) error {
	if err := available(p.Store); err != nil {
		return err
	}

	var queued []kvstore.Op
	for pub := range pubs {
		if p.isSlice(pub) && p.verified && p.claimed && (p.reserved || !p.Node.Numbered()) {
			queued = append(queued, sliceOp(pub))
			continue
		}

		if err := batch.Commit(ctx, p.Store, queued); err != nil {
			return err
		}
		queued = nil
		if err := p.Update(ctx, pub); err != nil {
			return err
		}
	}
	return batch.Commit(ctx, p.Store, queued)
}

func (p *Publisher) isSlice(pub table.Publication) bool {
	return pub.Leased && strings.HasPrefix(pub.Key, lb.SlicesPrefix(p.Node.Cluster))
}

// sliceOp spreads slices over leases, so whoever removes a node must look for them by name.
func sliceOp(pub table.Publication) kvstore.Op {
	return kvstore.Op{Kind: kvstore.OpPut, Key: pub.Key, Value: []byte(pub.Value), Leased: true, Spread: true}
}

// available returns an error at once if etcd is disconnected. Otherwise the
// hundreds of requests that a long outage accumulates would each time out in
// turn.
func available(store kvstore.Store) error {
	if s := store.Status(); !s.Connected {
		return fmt.Errorf("%w: %s", kvstore.ErrUnavailable, s.LastError)
	}
	return nil
}

// claim writes the node's entry if the name is free or already belongs to this
// machine. The write is conditional, so that only one of two machines gets the
// name, and a machine whose lease has expired cannot take it back from another.
func (p *Publisher) claim(ctx context.Context, pub table.Publication) error {
	held, err := p.Store.Get(ctx, pub.Key)
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
		err = p.Store.Create(ctx, pub.Key, []byte(pub.Value), kvstore.Leased)
	case err != nil:
		return err
	default:
		other, decodeErr := identity.DecodeNode(pub.Key, held.Value)
		if decodeErr == nil && other.Instance != p.Node.Instance {
			p.claimed = false
			return fmt.Errorf("%w: %s/%s belongs to another machine at %s; "+
				"change node.name on this one (if that machine was removed, "+
				"the name is released when its lease expires)",
				ErrNameTaken, p.Node.Cluster, p.Node.Name, other.Address)
		}
		err = p.Store.CompareAndSwap(ctx, pub.Key, held.Revision, []byte(pub.Value), kvstore.Leased)
	}
	if err == nil {
		p.claimed = true
	}
	return err
}

// updateCluster writes the cluster entry, unless the etcd belongs to another
// cluster.
func (p *Publisher) updateCluster(ctx context.Context, pub table.Publication) error {
	err := p.Store.Create(ctx, pub.Key, []byte(pub.Value))
	if !errors.Is(err, kvstore.ErrConflict) {
		return err
	}

	held, err := p.Store.Get(ctx, pub.Key)
	if err != nil {
		return err
	}

	info, err := identity.DecodeCluster(pub.Key, held.Value)
	pub.Value = withStoredRanges(pub.Value, info)
	if string(held.Value) == pub.Value {
		return nil
	}

	if err == nil && p.Assigned && info.Name == p.Node.Cluster {
		info.ID = p.Node.ClusterID
	}
	if err == nil && (info.Name != p.Node.Cluster || info.ID != p.Node.ClusterID) {
		return fmt.Errorf("this etcd belongs to cluster %s (ID %d), but this node is configured for %s (ID %d); "+
			"check kvstore.endpoints and cluster",
			info.Name, info.ID, p.Node.Cluster, p.Node.ClusterID)
	}
	return p.Store.CompareAndSwap(ctx, pub.Key, held.Revision, []byte(pub.Value))
}

// Delete removes one of this node's keys from etcd.
func (p *Publisher) Delete(ctx context.Context, pub table.Publication) error {
	if err := available(p.Store); err != nil {
		return err
	}
	if !p.claimed {
		return errUnclaimed
	}
	return p.Store.Delete(ctx, pub.Key)
}

// Prune is a no-op. This node's stale keys are found through the watch (see
// Own.Own), so no second listing is needed.
func (p *Publisher) Prune(
	context.Context, iter.Seq[table.Publication], func(identity.ClusterID) bool,
) error {
	return nil
}
