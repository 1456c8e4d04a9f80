// Package txn has the rules for writes that both implementations of the store apply:
// which transactions are valid, and which keys a client claims.
package txn

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/kvstore"
)

// MaxOps is etcd's default limit on a transaction's ops, and on its conditions.
const MaxOps = 128

// Check rejects the transactions that etcd would, so that every Store
// behaves alike and gives a reason.
func Check(conds []kvstore.Condition, ops []kvstore.Op) error {
	if len(ops) > MaxOps || len(conds) > MaxOps {
		return fmt.Errorf("%d conditions and %d ops in one transaction: at most %d each",
			len(conds), len(ops), MaxOps)
	}
	for _, c := range conds {
		switch {
		case c.Key == "":
			return errors.New("condition on an empty key")
		case c.Prefix && c.Revision != 0:
			return fmt.Errorf("condition on prefix %q with revision %d: "+
				"a prefix can only be compared with 0, meaning that no key exists", c.Key, c.Revision)
		}
	}
	written := make(map[string]bool, len(ops))
	for _, op := range ops {
		switch {
		case op.Key == "":
			return errors.New("write of an empty key")
		case op.Kind != kvstore.OpPut && op.Kind != kvstore.OpDelete:
			return fmt.Errorf("unknown kind of op %d on %q", op.Kind, op.Key)
		case written[op.Key]:
			return fmt.Errorf("%q is written twice in one transaction", op.Key)
		}
		written[op.Key] = true
	}
	return nil
}

func PutOp(key string, value []byte, opts []kvstore.PutOption) kvstore.Op {
	return kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: value, Leased: slices.Contains(opts, kvstore.Leased)}
}

// Name returns a key that identifies the transaction in messages.
func Name(conds []kvstore.Condition, ops []kvstore.Op) string {
	if len(ops) > 0 {
		return ops[0].Key
	}
	if len(conds) > 0 {
		return conds[0].Key
	}
	return ""
}

// AnyLeased reports whether ops need the session's lease.
func AnyLeased(ops []kvstore.Op) bool {
	return slices.ContainsFunc(ops, func(op kvstore.Op) bool { return op.Kind == kvstore.OpPut && op.Leased })
}

// minHoldTTL is the shortest lease of a held key. It leaves time for three renewals
// and a slow response.
const minHoldTTL = time.Second

func CheckHold(ttl time.Duration) error {
	if ttl < minHoldTTL {
		return fmt.Errorf("a lease of %s is shorter than %s", ttl, minHoldTTL)
	}
	return nil
}

// OwnedKey is a leased key that this session wrote.
type OwnedKey struct {
	Value []byte
	// Claimed keys were written conditionally (Create, CompareAndSwap). They are not
	// rewritten if another client took them while the lease was lost.
	Claimed bool
}

// Claims reports whether a write of key is conditional on that key.
func Claims(conds []kvstore.Condition, key string) bool {
	return slices.ContainsFunc(conds, func(c kvstore.Condition) bool { return !c.Prefix && c.Key == key })
}
