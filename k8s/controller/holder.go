package controller

import (
	"context"
	"net"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/ca/caholder"
	"causeway/identity/nodeapi"
	"causeway/k8s"
	"causeway/k8s/relay"
)

// Holder configures the operations that need the CA key, such as peering. Every
// replica runs them. They require Etcd.CAKeyFile.
type Holder struct {
	// Cluster is the cluster's name. Empty disables the holder.
	Cluster string
	// NodeCredentials is true if agents have no CA key. They then reach this
	// replica at Port of the node API's IP.
	NodeCredentials bool
	Port            uint16
	// Socket is the path of the admin API, or empty for none.
	Socket string
	// Namespace holds the Secrets of Peering resources.
	Namespace string
}

// newHolder sets c.holder, if it is configured.
func (c *controller) newHolder() error {
	if c.Holder.Cluster == "" || c.Etcd.CAKeyFile == "" {
		return nil
	}
	ca, err := c.Etcd.authority()
	if err != nil {
		return err
	}
	dial, err := k8s.PodDialer(c.rest, c.Etcd.Endpoints)
	if err != nil {
		return err
	}
	c.holder = caholder.New(caholder.Config{
		Cluster: c.Holder.Cluster, Name: "controller-" + c.instance, Authority: ca, Store: c.store,
		Endpoints: c.Etcd.everywhere(), Dial: dial,
		NodeCredentials: c.Holder.NodeCredentials, Socket: c.Holder.Socket, Log: c.Log,
		// Replicas on one node share the port.
		Listen: func(ctx context.Context) (net.Listener, error) {
			return nodeapi.Listen(ctx, netip.AddrPortFrom(c.NodeAPI.Address.Addr(), c.Holder.Port))
		},
	})
	return nil
}

// startHolder runs the holder, and serves its admin API through the API server.
func (c *controller) startHolder(ctx context.Context, tasks *errgroup.Group) error {
	if c.holder == nil {
		return nil
	}
	calls, err := relay.NewControllerServer(c.rest, c.instance, c.Log)
	if err != nil {
		return err
	}
	if err := c.startPeerings(ctx, tasks); err != nil {
		return err
	}
	tasks.Go(func() error { return c.holder.Run(ctx) })
	tasks.Go(func() error { return calls.Run(ctx) })
	tasks.Go(func() error { return c.holder.Serve(ctx, calls.Listener(relay.ControllerCommands)) })
	return nil
}
