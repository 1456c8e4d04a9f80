package agent

import (
	"context"

	"causeway/agent/internal/peers"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/kvstore"
)

// joinedPart tells the administrator of a joined host when to repeat the join.
type joinedPart struct {
	noClose
	cfg      Config
	tables   *table.Tables
	store    kvstore.Store
	channels *peers.Channels
}

func (p *joinedPart) Start(_ context.Context, r *runner) error {
	if p.cfg.Joined {
		r.problems.Register(p.withoutPeers)
		r.problems.Register(p.withoutFirstHost)
	}
	return nil
}

func (p *joinedPart) withoutPeers() problem.List {
	if !p.channels.Own().Follower.State().Synced || p.tables.Peers.NumObjects(p.tables.DB.ReadTxn()) > 0 {
		return nil
	}
	return problem.List{problem.New(problem.Peer, "the group %s is connected with no cluster", p.cfg.Cluster.Name).
		Fix("on its first host, repeat clustermesh join with a token from clustermesh token create").
		Degrading()}
}

func (p *joinedPart) withoutFirstHost() problem.List {
	first := endpointHost(p.cfg.KVStore.Endpoints[0])
	if first == p.cfg.Node.Address.String() || p.store.Status().Connected {
		return nil
	}
	return problem.List{problem.New(problem.Etcd, "this host expects the group's first host at %s", first).
		Advise("if that has a new address, repeat clustermesh join here, with a token from clustermesh "+
			"node token %s", p.cfg.Node.Name).
		Degrading()}
}
