package controller

import (
	"context"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/peering/peerstore"
	"causeway/k8s/etcdkeeper"
)

// startPeerList keeps the names of the peers in Kubernetes, so that status can name them
// after a loss of etcd and all nodes. An etcd that is not managed keeps its own list.
func (c *controller) startPeerList(ctx context.Context, tasks *errgroup.Group) error {
	if !c.Etcd.Managed {
		return nil
	}
	ca, err := c.Etcd.authority()
	if err != nil {
		return err
	}
	namespace, _ := etcdkeeper.Slots(c.Etcd.Endpoints)
	client, err := etcdkeeper.NewClient(c.rest, namespace)
	if err != nil {
		return err
	}

	list := &peerstore.PeerList{Store: c.store, Authority: ca, Load: client.LoadPeers, Save: client.SavePeers, Log: c.Log}
	tasks.Go(func() error {
		list.Run(ctx)
		return nil
	})
	return nil
}
