package etcd

import (
	"errors"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/kvstore"
)

// maxTxnOps is etcd's default limit on a transaction's ops, and on its conditions.
const maxTxnOps = 128

func putOp(key string, value []byte, opts []kvstore.PutOption) kvstore.Op {
	return kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: value, Leased: slices.Contains(opts, kvstore.Leased)}
}

// checkTxn rejects the transactions that etcd would, so that every Store
// behaves alike and gives a reason.
func checkTxn(conds []kvstore.Condition, ops []kvstore.Op) error {
	if len(ops) > maxTxnOps || len(conds) > maxTxnOps {
		return fmt.Errorf("%d conditions and %d ops in one transaction: at most %d each",
			len(conds), len(ops), maxTxnOps)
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

// txnName returns a key that identifies the transaction in messages.
func txnName(conds []kvstore.Condition, ops []kvstore.Op) string {
	if len(ops) > 0 {
		return ops[0].Key
	}
	if len(conds) > 0 {
		return conds[0].Key
	}
	return ""
}

// anyLeased reports whether ops need the session's lease.
func anyLeased(ops []kvstore.Op) bool {
	return slices.ContainsFunc(ops, func(op kvstore.Op) bool { return op.Kind == kvstore.OpPut && op.Leased })
}

// etcdCompares translates conditions. A prefix is unused exactly if no key in its
// range has a create revision: etcd compares every key in the range, and treats an
// empty range as one missing key.
func etcdCompares(conds []kvstore.Condition) []clientv3.Cmp {
	var cmps []clientv3.Cmp
	for _, c := range conds {
		switch {
		case c.Prefix:
			cmps = append(cmps, clientv3.Compare(clientv3.CreateRevision(c.Key), "=", 0).WithPrefix())
		case c.Revision == 0:
			cmps = append(cmps, clientv3.Compare(clientv3.CreateRevision(c.Key), "=", 0))
		default:
			cmps = append(cmps, clientv3.Compare(clientv3.ModRevision(c.Key), "=", c.Revision))
		}
	}
	return cmps
}

// etcdOps translates ops, and attaches the leased ones to lease.
func etcdOps(ops []kvstore.Op, lease clientv3.LeaseID) []clientv3.Op {
	var out []clientv3.Op
	for _, op := range ops {
		switch {
		case op.Kind == kvstore.OpDelete:
			out = append(out, clientv3.OpDelete(op.Key))
		case op.Leased:
			out = append(out, clientv3.OpPut(op.Key, string(op.Value), clientv3.WithLease(lease)))
		default:
			out = append(out, clientv3.OpPut(op.Key, string(op.Value)))
		}
	}
	return out
}
