package history

import (
	"hash/fnv"
	"slices"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/observe/api"
)

// announce passes on a Service's event, if that falls to this node. A node that has announced
// a trouble also announces its end, because it may have been the only one to see it.
func (r *Recorder) announce(read statedb.ReadTxn, e api.Event) {
	ended := condition{Event: e}.normal()
	if r.announces(read, e) || (ended && r.told[e.Service]) {
		r.cfg.Announce(e)
		r.told[e.Service] = true
	}
	if ended {
		delete(r.told, e.Service)
	}
}

// announces reports whether this node tells Kubernetes about a Service's event. All nodes
// see the same tables, so a hash picks one for each Service. That needs no etcd, and spreads
// the Events of a lost cluster over the nodes.
func (r *Recorder) announces(read statedb.ReadTxn, e api.Event) bool {
	if e.ByProxy {
		return true // The others may have no requests to learn from.
	}

	t := r.cfg.Tables
	var others []string
	dead := 0
	for l := range t.Liveness.Objects(read) {
		if l.Cluster != r.cfg.Self.Cluster || l.Node == r.cfg.Self.Node {
			continue
		}
		if l.State == identity.NodeSuspect || l.State == identity.NodeDead {
			dead++
		}
		_, known := t.KnownNodes(read).ByName(l.NodeName())
		if known && l.State == identity.NodeAlive {
			others = append(others, l.Node)
		}
	}

	if len(others) == 0 && dead > 1 {
		return false // It is more likely that this node is cut off.
	}
	if e.Late {
		return len(others) == 0 // Otherwise one of them has done it in time.
	}
	return isChosen(r.cfg.Self.Node, others, e.Service)
}

// isChosen is rendezvous hashing: nodes that disagree about a third one still mostly agree.
func isChosen(self string, others []string, service string) bool {
	score := func(node string) uint64 {
		h := fnv.New64a()
		h.Write([]byte(node + "\x00" + service))
		return h.Sum64()
	}
	own := score(self)
	return !slices.ContainsFunc(others, func(node string) bool { return score(node) > own })
}
