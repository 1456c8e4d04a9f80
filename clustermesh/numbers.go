package clustermesh

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
)

// ErrNumberTaken means that another node has reserved this node's number.
var ErrNumberTaken = errors.New("node number is taken")

// FreeNumber returns a node number that is not among the given reservations. It is random,
// so that nodes that start together rarely collide, and a departed node's number is rarely
// reused. The Publisher reserves it. A node can choose one while etcd is down, and restarts
// with another in the rare conflict.
func FreeNumber(cluster string, reserved []kvstore.Entry) (uint16, error) {
	taken := make(map[string]bool, len(reserved))
	for _, e := range reserved {
		taken[e.Key] = true
	}
	for _, i := range rand.Perm(identity.MaxNodeNumber) {
		if number := uint16(i + 1); !taken[identity.NumberKey(cluster, number)] {
			return number, nil
		}
	}
	return 0, fmt.Errorf(
		"all %d node numbers of cluster %s are in use; remove departed nodes with clustermesh node forget",
		identity.MaxNodeNumber, cluster)
}

// reserve writes the node's number, if it is free or already this machine's.
// The key is leased, so the number stays reserved for as long as other nodes may
// still have this node's entry.
func (p *Publisher) reserve(ctx context.Context, pub table.Publication) error {
	held, err := p.Store.Get(ctx, pub.Key)
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
		err = p.Store.Create(ctx, pub.Key, []byte(pub.Value), kvstore.Leased)
	case err != nil:
		return err
	case string(held.Value) != pub.Value:
		p.reserved = false
		if p.NumberTaken != nil {
			p.NumberTaken()
		}
		return fmt.Errorf("%w: another node has reserved %d", ErrNumberTaken, p.Node.Number)
	default:
		err = p.Store.CompareAndSwap(ctx, pub.Key, held.Revision, []byte(pub.Value), kvstore.Leased)
	}
	if err == nil {
		p.reserved = true
	}
	return err
}
