package clustermesh

import (
	"github.com/cilium/statedb"

	"causeway/identity"
)

// nodeCache speeds up lookups of one cluster's nodes by name. Every address and
// every backend of a changed slice is checked against its node, and the table's
// radix tree costs several cache misses each time.
type nodeCache struct {
	// found has nodes of a committed revision of the table. Missing nodes are not
	// cached, so a peer cannot make it grow.
	revision statedb.Revision
	found    map[string]*identity.Node
}

// node returns one of the cluster's nodes as txn sees it, or nil.
func (sc *clusterScope) node(txn statedb.ReadTxn, name string) *identity.Node {
	t := sc.cfg.Tables
	c := &sc.nodeCache
	revision := t.Nodes.Revision(txn)
	if node := c.found[name]; node != nil && revision == c.revision {
		return node
	}

	row, _, ok := t.Nodes.Get(txn, t.Nodes.ByKey(sc.cfg.Cluster+"/"+name))
	if !ok {
		return nil
	}

	// An uncommitted revision is used again if its transaction aborts.
	if revision == t.Nodes.Revision(t.DB.ReadTxn()) {
		if revision != c.revision {
			c.revision, c.found = revision, map[string]*identity.Node{}
		}
		c.found[row.Object.Name] = &row.Object
	}
	return &row.Object
}

// cachedNodes is a view of all nodes that uses a scope's cache.
type cachedNodes struct {
	identity.Nodes
	scope *clusterScope
	txn   statedb.ReadTxn
}

func (n cachedNodes) ByName(name identity.NodeName) (identity.Node, bool) {
	if name.Cluster != n.scope.cfg.Cluster {
		return n.Nodes.ByName(name)
	}
	if node := n.scope.node(n.txn, name.Node); node != nil {
		return *node, true
	}
	return identity.Node{}, false
}

func (sc *clusterScope) knownNodes(txn statedb.ReadTxn) identity.Nodes {
	return cachedNodes{sc.cfg.Tables.KnownNodes(txn), sc, txn}
}
