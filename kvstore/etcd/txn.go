package etcd

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/kvstore"
)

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
