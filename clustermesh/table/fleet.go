package table

import (
	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/lb"
)

// AnnouncedLabels returns the labels that a cluster gives itself. Its nodes differ
// during a rollout, so the first that has any decides.
func AnnouncedLabels(t *Tables, txn statedb.ReadTxn, cluster string) clusterlabels.ClusterLabels {
	for row := range t.Nodes.Prefix(txn, t.Nodes.ByKey(cluster+"/")) {
		if labels := row.Object.AnnouncedLabels(); labels != "" {
			return labels
		}
	}
	return ""
}

// TrustedLabels returns the labels that no peer can influence: those of node
// self, and those that its cluster has assigned to the peers.
func TrustedLabels(t *Tables, txn statedb.ReadTxn, self identity.NodeName) lb.Fleet {
	own, _ := t.KnownNodes(txn).ByName(self)
	fleet := lb.Fleet{self.Cluster: own.AnnouncedLabels()}
	for peer := range t.Peers.Objects(txn) {
		fleet[peer.Name] = peer.Labels
	}
	return fleet
}

// OnTrustedLabels returns inputs that call changed if TrustedLabels may differ.
func OnTrustedLabels(t *Tables, changed func(statedb.ReadTxn) error) []Input {
	return []Input{
		Each(t.Peers, func(read statedb.ReadTxn, _ Peer, _ bool) error { return changed(read) }),
		Each(t.Nodes, func(read statedb.ReadTxn, n identity.Node, _ bool) error {
			if !n.Local {
				return nil
			}
			return changed(read)
		}),
	}
}

// Boundary evaluates a Service's selector on node self.
func Boundary(t *Tables, txn statedb.ReadTxn, self identity.NodeName, s lb.ClusterSelector) lb.Boundary {
	if s == "" {
		return lb.Boundary{}
	}
	return TrustedLabels(t, txn, self).Boundary(self.Cluster, s)
}

// CheckPrimary is [lb.ServiceView.CheckPrimary] with the current peers.
func CheckPrimary(t *Tables, txn statedb.ReadTxn, view *lb.ServiceView) error {
	return view.CheckPrimary(func(cluster string) bool {
		_, _, isPeer := t.Peers.Get(txn, t.Peers.ByKey(cluster))
		return isPeer
	})
}
