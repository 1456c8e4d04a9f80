package agent

import (
	"context"
	"fmt"
	"path/filepath"

	"causeway/agent/policies"
)

// setupPolicies makes what puts network policies in force.
func (a *agent) setupPolicies() (err error) {
	cfg := policies.Config{
		Tables: a.tables, Node: a.node, Kernel: a.datapath.Policies(), Sightings: a.datapath.Sightings, Store: a.own().Store,
		File: filepath.Join(a.cfg.StateDir, "policies.json"), Mesh: a.channels, Log: a.log,
		AwaitProxy: func() { a.proxies.Await() },
		Ask: func(ctx context.Context, cluster string, question []byte) ([]byte, error) {
			c := a.channels.Get(cluster)
			if c == nil || c.Local {
				return nil, fmt.Errorf("cluster %s is not connected", cluster)
			}
			return a.peering.AskPolicy(ctx, c.Peer(), question)
		},
	}
	if a.kubernetes != nil {
		if cfg.Kubernetes, err = a.kubernetes.Policies(); err != nil {
			return err
		}
	}
	if a.policies, err = policies.New(cfg); err != nil {
		return err
	}
	a.reconcilers.Ask(a.policies.Problems)
	a.reconcilers.OnPrune(a.policies.Settle)
	return nil
}
