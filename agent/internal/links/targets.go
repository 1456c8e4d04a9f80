package links

import (
	"cmp"
	"hash/fnv"
	"slices"
	"sync"

	"github.com/cilium/statedb"

	"causeway/identity"
)

// targetCache caches the results of NodesToAsk while the tables do not change. It is
// called several times a second, and choosing reads all of a cluster's nodes.
type targetCache struct {
	mu        sync.Mutex
	revisions [2]statedb.Revision
	byCluster map[string][]identity.Node
}

// NodesToAsk returns the nodes to probe in a cluster, excluding this node. It
// prefers reachable nodes, and the selection differs for each probing node.
func (ls *Links) NodesToAsk(cluster string) []identity.Node {
	c := &ls.targets
	t := ls.cfg.Tables
	c.mu.Lock()
	defer c.mu.Unlock()
	txn := t.DB.ReadTxn()
	if now := [2]statedb.Revision{t.Nodes.Revision(txn), t.Liveness.Revision(txn)}; now != c.revisions ||
		c.byCluster == nil {
		c.revisions = now
		c.byCluster = map[string][]identity.Node{}
	}
	nodes, ok := c.byCluster[cluster]
	if !ok {
		nodes = ls.selectNodes(txn, cluster)
		c.byCluster[cluster] = nodes
	}
	return slices.Clone(nodes)
}

func (ls *Links) selectNodes(txn statedb.ReadTxn, cluster string) []identity.Node {
	type candidate struct {
		node *identity.Node
		dead bool
		rank uint64
	}
	var all []candidate
	for row := range ls.cfg.Tables.Nodes.Prefix(txn, ls.cfg.Tables.Nodes.ByKey(cluster+"/")) {
		if row.Object.NodeName() == ls.cfg.Self || !row.Object.PodSide().IsValid() {
			continue
		}
		h := fnv.New64a()
		h.Write([]byte(ls.cfg.Self.String() + " " + row.Object.Name))
		c := candidate{node: &row.Object, rank: h.Sum64()}
		if liveness, _, ok := ls.cfg.Tables.Liveness.Get(txn,
			ls.cfg.Tables.Liveness.ByKey(row.Object.NodeName().String())); ok {
			c.dead = liveness.Object.State == identity.NodeDead || liveness.Object.State == identity.NodeSuspect ||
				liveness.Object.State == identity.NodeLeft || !liveness.Object.ProbeFailed.IsZero()
		}
		all = append(all, c)
	}
	slices.SortFunc(all, func(a, b candidate) int {
		switch {
		case a.dead == b.dead:
			return cmp.Compare(a.rank, b.rank)
		case b.dead:
			return -1
		}
		return 1
	})
	var nodes []identity.Node
	for _, c := range all[:min(len(all), echoNodes)] {
		if c.dead && !all[0].dead {
			break // probing it would count as packet loss on the link
		}
		nodes = append(nodes, *c.node)
	}
	return nodes
}
