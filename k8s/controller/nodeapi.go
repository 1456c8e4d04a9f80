package controller

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/ca/caholder"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity/nodeapi"
	"causeway/k8s/nodeauth"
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
	kube, err := nodeauth.NewNodeAPI(c.rest, c.NodeAPI.Namespace)
	if err != nil {
		return err
	}
	if err := c.newRenewers(kube); err != nil {
		return err
	}
	cfg := caholder.NodeAPIConfig{SVID: c.svidConfig(kube), Log: c.Log, Kubernetes: &caholder.Kubernetes{
		Directory: kube, Nodes: nodeObjects{kube}, Addresses: kube.NodeAddresses, Accounts: kube,
		Authenticate: func(ctx context.Context, token string) (string, error) {
			return kube.Authenticate(ctx, c.NodeAPI.ServiceAccount, token)
		},
	}}
	if c.Holder.NodeCredentials {
		if c.holder == nil { // Nothing would reject revoked nodes.
			return errors.New("per-node credentials require the cluster's name and its CA key")
		}
		cfg.Holder = c.holder
		cfg.Mirror = nodeauth.RevokedNodes{API: kube}
	}
	c.configureSPIFFE(ctx, tasks, kube, &cfg)
	nodes, err := caholder.NewNodeAPI(cfg)
	if err != nil {
		return err
	}
	c.nodes = nodes.Server
	if err := c.startTLSInspection(ctx, tasks); err != nil {
		return err
	}
	if err := c.startMirror(ctx, tasks); err != nil {
		return err
	}
	listener, err := nodeapi.Listen(ctx, c.NodeAPI.Address)
	if err != nil {
		return fmt.Errorf("node API: %w", err)
	}
	tasks.Go(func() error { return nodes.Run(ctx, listener) })
	return nil
}

// nodeObjects implements [nodecreds.Nodes].
type nodeObjects struct{ kube *nodeauth.NodeAPI }

func (n nodeObjects) Get(ctx context.Context, name string) (*nodecreds.NodeObject, error) {
	node, err := n.kube.Node(ctx, name)
	if node == nil {
		return nil, err
	}
	claims := nodecreds.Claims{Addresses: node.Addresses, PodCIDRs: node.PodCIDRs}
	return &nodecreds.NodeObject{UID: node.UID, Claims: claims}, nil
}

func (n nodeObjects) Names(ctx context.Context) ([]string, error) { return n.kube.NodeNames(ctx) }
