package agent

import (
	"context"
	"errors"
	"net"

	"causeway/agent/internal/moves"
)

// followMoves handles pod addresses that move between nodes.
func (a *agent) followMoves(ctx context.Context) error {
	kernel, err := a.datapath.OpenMoves()
	if err != nil {
		return err
	}
	err = moves.Run(ctx, moves.Config{
		Tables: a.tables, Datapath: kernel, Node: a.node, Synced: a.channels.IsSynced, Log: a.log,
	})
	return errors.Join(err, kernel.Close())
}

// setupChainedL7 lets a numbered node balance global Services at L7, unless
// another load balancer takes cluster IPs where netfilter cannot prevent it.
func (a *agent) setupChainedL7() {
	if !a.node.Chained || !a.node.Numbered() {
		return
	}
	if a.cilium.primary {
		a.balancer.EnableGlobalL7()
		a.balancer.EnableShadowL7()
		return
	}
	for _, name := range []string{"kube-ipvs0", "cilium_host"} {
		if _, err := net.InterfaceByName(name); err == nil {
			return
		}
	}
	a.balancer.EnableGlobalL7()
	if err := a.locals.Untrack(); err != nil {
		a.log.Error("failed to update the firewall; kube-proxy may take connections to L7 Services", "error", err)
	}
}
