package agent

import (
	"context"

	"causeway/agent/internal/peers"
	"causeway/identity"
	"causeway/kvstore"
)

// storesPart holds the set of watched etcds. It starts with the local one, and peersPart
// adds the peers'.
type storesPart struct {
	noClose
	cfg       Config
	store     kvstore.Store
	clusterID identity.ClusterID

	channels *peers.Channels
}

func (p *storesPart) Start(context.Context, *runner) error {
	p.channels = peers.NewChannels(&peers.Channel{
		Cluster: p.cfg.Cluster.Name, ID: p.clusterID, Local: true, Store: p.store,
	})
	return nil
}
