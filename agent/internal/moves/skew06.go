package moves

import (
	"errors"

	"github.com/cilium/statedb"
)

// announceRollback06 keeps the nodes whose agent is down from asking one that has returned to 0.6.0.
func (m *mover) announceRollback06(read statedb.ReadTxn) (err error) {
	if !m.Node.Chained || !m.contact.hasMuteNodes() {
		return nil
	}

	nodes := m.Tables.Nodes
	for name := range m.contact.silent {
		if node, _, ok := nodes.Get(read, nodes.ByKey(m.Node.Cluster+"/"+name)); ok {
			err = errors.Join(err, m.Datapath.AnnounceRollback06(node.Object.PodSide()))
		}
	}
	return err
}
