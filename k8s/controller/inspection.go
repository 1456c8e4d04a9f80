package controller

import (
	"context"

	"golang.org/x/sync/errgroup"

	"causeway/k8s/inspection"
	"causeway/policy/inspection/keyservice"
)

// TLSInspection configures the service that gives nodes their policies' keys.
type TLSInspection struct {
	Enabled bool
	// Cluster is the cluster's name, which policies can select by.
	Cluster string
	// CASecret names a Secret that supplies the CA, and CAIssuer is the URL of a CA
	// that signs an intermediate. Without either, a root is generated.
	CASecret, CAIssuer string
}

func (c *controller) startTLSInspection(ctx context.Context, tasks *errgroup.Group) error {
	if !c.TLSInspection.Enabled {
		return nil
	}
	provider, err := inspection.New(c.rest, inspection.Config{
		Cluster: c.TLSInspection.Cluster, Namespace: c.NodeAPI.Namespace, Log: c.Log,
		CASecret: c.TLSInspection.CASecret, Upstream: c.TLSInspection.CAIssuer != "",
	})
	if err != nil {
		return err
	}
	keyservice.Register(c.nodes, provider)
	tasks.Go(func() error { provider.Run(ctx); return nil })
	return nil
}
