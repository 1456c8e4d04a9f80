package services

import (
	"maps"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// clusterLabels tracks the labels by which services prefer clusters.
type clusterLabels struct {
	// effective has the trusted labels, completed by the announced ones.
	trusted, announced, effective lb.Fleet
}

func newClusterLabels() clusterLabels { return clusterLabels{lb.Fleet{}, lb.Fleet{}, lb.Fleet{}} }

// onNodeLabels notes that a node may have changed its cluster's labels.
func (b *Deriver) onNodeLabels(read statedb.ReadTxn, n identity.Node, gone bool) error {
	l := &b.views.labels
	switch labels := n.AnnouncedLabels(); {
	case n.NodeName() == b.node.NodeName():
		l.trusted[n.Cluster] = labels
		b.relabel(n.Cluster)
		return b.markBounded(read)
	case n.Cluster == b.node.Cluster:
	case labels != l.announced[n.Cluster] || (gone && labels != ""):
		l.announced[n.Cluster] = table.AnnouncedLabels(b.tables, read, n.Cluster)
		if l.announced[n.Cluster] == "" {
			delete(l.announced, n.Cluster)
		}
		b.relabel(n.Cluster)
	}
	return nil
}

// onPeerLabels notes the labels that are assigned to a peer.
func (b *Deriver) onPeerLabels(read statedb.ReadTxn, p table.Peer, gone bool) error {
	b.views.labels.trusted[p.Name] = p.Labels
	if gone {
		delete(b.views.labels.trusted, p.Name)
	}
	b.relabel(p.Name)
	return b.markBounded(read)
}

// relabel marks the services that choose among clusters if one's labels have changed.
func (b *Deriver) relabel(cluster string) {
	l := &b.views.labels
	before := l.effective[cluster]
	if trusted, known := l.trusted[cluster]; known {
		l.effective[cluster] = trusted.Or(l.announced[cluster])
	} else {
		delete(l.effective, cluster)
	}

	if l.effective[cluster] != before {
		b.views.sharedLabels.Store(new(maps.Clone(l.effective)))
		for name := range b.clusters.byPeer {
			b.dirty[name] = struct{}{}
		}
	}
}
