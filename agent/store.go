package agent

import (
	"context"

	"causeway/agent/internal/peers"
	"causeway/identity"
	"causeway/kvstore"
)

// storePart holds the set of watched etcds, to which peersPart adds the peers'.
type storePart struct {
	noClose
	cfg       Config
	etcd      *etcdPart
	clusterID *clusterIDPart

	client   kvstore.Store
	channels *peers.Channels
}

func (p *storePart) Start(context.Context, *runner) error {
	p.watch(p.etcd.client, p.clusterID.id)
	return nil
}

// watch makes etcd the local cluster's channel.
func (p *storePart) watch(etcd kvstore.Store, id identity.ClusterID) {
	p.client = etcd
	p.channels = peers.NewChannels(&peers.Channel{Cluster: p.cfg.Cluster.Name, ID: id, Local: true, Store: etcd})
}
