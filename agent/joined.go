package agent

import (
	"context"
	"fmt"

	"causeway/clustermesh/table"
	"causeway/observe/api"
)

// joinedPart tells the administrator of a joined host when to repeat the join.
type joinedPart struct {
	noClose
	cfg    *Config
	tables *table.Tables
	store  *storePart
}

func (p *joinedPart) Start(_ context.Context, r *runner) error {
	if p.cfg.Joined {
		r.ReportDegraded(api.ProblemPeer, p.withoutPeers)
		r.ReportDegraded(api.ProblemEtcd, p.withoutFirstHost)
	}
	return nil
}

func (p *joinedPart) withoutPeers() []string {
	if !p.store.own().Follower.State().Synced || p.tables.Peers.NumObjects(p.tables.DB.ReadTxn()) > 0 {
		return nil
	}
	return []string{fmt.Sprintf("the group %s is connected with no cluster: on its first host, "+
		"repeat clustermesh join with a token from clustermesh token create", p.cfg.Cluster.Name)}
}

func (p *joinedPart) withoutFirstHost() []string {
	first := endpointHost(p.cfg.KVStore.Endpoints[0])
	if first == p.cfg.Node.Address.String() || p.store.etcd.Status().Connected {
		return nil
	}
	return []string{fmt.Sprintf("this host expects the group's first host at %s; if that has a new address, "+
		"repeat clustermesh join here, with a token from clustermesh node token %s", first, p.cfg.Node.Name)}
}
