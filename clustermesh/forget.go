package clustermesh

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/policy"
)

// Forget removes all rows of a cluster that is no longer watched. Its Follower
// must have stopped.
func Forget(t *table.Tables, cluster string) error {
	txn := t.DB.WriteTxn(t.Nodes, t.Identities, t.Addresses, t.Claims, t.Services, t.Backends, t.Stale, t.Censuses,
		t.Documents, t.DNSDocuments, t.Drains, t.Peers)
	defer txn.Abort()
	for _, forget := range []func() error{
		func() error {
			return forgetRows(txn, t.Services, func(s lb.Service) bool {
				return s.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Backends, func(b lb.Backend) bool {
				return b.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Stale, func(s table.StaleBackend) bool {
				return s.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Censuses, func(c table.Census) bool {
				return c.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Addresses, func(a identity.Address) bool {
				return a.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Claims, func(a identity.Address) bool {
				return a.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Identities, func(i identity.Identity) bool {
				return i.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Nodes, func(n identity.Node) bool {
				return n.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.Documents, func(d policy.Document) bool {
				return d.Cluster == cluster
			})
		},
		func() error {
			return forgetRows(txn, t.DNSDocuments, func(d *globaldns.Document) bool {
				return d.Cluster == cluster
			})
		},
		func() error { return table.JudgeBackends(txn, t) },
		func() error { return table.Remove(txn, t.Drains, cluster) },
		func() error { return forgetRows(txn, t.Peers, func(p table.Peer) bool { return p.Name == cluster }) },
	} {
		if err := forget(); err != nil {
			return err
		}
	}

	txn.Commit()
	return nil
}

func forgetRows[T any](txn statedb.WriteTxn, rows table.Table[T], of func(T) bool) error {
	for object := range rows.Objects(txn) { // a snapshot, which deletions do not change
		if !of(object) {
			continue
		}
		if _, _, err := rows.Delete(txn, table.NewRow(object)); err != nil {
			return err
		}
	}
	return nil
}
