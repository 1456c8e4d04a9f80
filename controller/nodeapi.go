package controller

import (
	"context"
	"fmt"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"causeway/internal/trust/nodeapi"
	"causeway/k8s"
)

// NodeAPI configures the server that agents call. Every replica runs it.
type NodeAPI struct {
	// Address is where agents reach this replica. The zero value disables the server.
	Address netip.AddrPort
	// Namespace is Causeway's, and ServiceAccount is the agents'.
	Namespace, ServiceAccount string
}

// startNodeAPI serves the node API until ctx ends, if it is configured.
func (c *controller) startNodeAPI(ctx context.Context, tasks *errgroup.Group) error {
	if !c.NodeAPI.Address.IsValid() {
		return nil
	}
	kube, err := k8s.NewNodeAPI(c.rest, c.NodeAPI.Namespace)
	if err != nil {
		return err
	}
	credentials, err := c.newCredentials(kube)
	if err != nil {
		return err
	}
	cfg := nodeapi.ServerConfig{
		Directory: kube, Log: c.Log,
		Authenticate: func(ctx context.Context, token string) (string, error) {
			return kube.Authenticate(ctx, c.NodeAPI.ServiceAccount, token)
		},
	}
	if credentials != nil {
		cfg.Admit = credentials.Admit
	}
	if c.nodes, err = nodeapi.NewServer(cfg); err != nil {
		return err
	}
	if credentials != nil {
		credentials.Register(c.nodes)
		tasks.Go(func() error { return credentials.Run(ctx) })
	}
	if err := c.registerNodeServices(ctx, tasks, kube); err != nil {
		return err
	}
	listener, err := nodeapi.Listen(ctx, c.NodeAPI.Address)
	if err != nil {
		return fmt.Errorf("node API: %w", err)
	}
	tasks.Go(func() error { return c.nodes.Serve(ctx, listener) })
	return nil
}

// registerNodeServices registers the enabled features on c.nodes, and starts
// their background work.
func (c *controller) registerNodeServices(ctx context.Context, tasks *errgroup.Group, kube *k8s.NodeAPI) error {
	if err := c.startWorkloadIdentity(ctx, tasks, kube); err != nil {
		return err
	}
	return c.startTLSInspection(ctx, tasks)
}
