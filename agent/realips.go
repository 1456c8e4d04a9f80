package agent

import (
	"context"
	"errors"
	"net/netip"

	"causeway/agent/internal/realips"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/tunnel/host"
)

// realIPsPart lets the host reach the real IPs of peers that are routed by address.
type realIPsPart struct {
	cfg      Config
	tables   *table.Tables
	store    *storePart
	datapath *datapathPart
	routes   *routesPart
	upkeep   *upkeepPart
	node     *nodePart
	handover *handoverPart

	rules *host.PeerNodeRules
}

func (p *realIPsPart) Start(_ context.Context, r *runner) (err error) {
	if p.rules, err = host.NewPeerNodeRules(p.cfg.Cluster.PodCIDRs); err != nil {
		return err
	}
	keeper := &realips.Reconciler{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Shared: p.node.claims.Shared, SetNodes: p.rules.Set,
		SetPod: func(owner identity.ClusterID, ip netip.Addr, routed bool) error {
			return errors.Join(p.routes.kernel.SetPod(owner, ip, routed), p.datapath.bpf.Addresses().Hold(owner, ip, routed))
		},
		Suspended: p.handover.unfinished,
		Complete:  p.store.channels.PeersUsable,
		Inherited: p.routes.inheritedPods, Synced: p.store.channels.IsSynced,
	}
	p.routes.inheritedPods = nil
	p.routes.kernel.HasPod = keeper.HasPod
	r.problems.Register(keeper.Problems)
	r.Go(keeper.RoutePods)
	if p.cfg.Cluster.RouteByAddress {
		p.upkeep.checks.Add(p.rules.Keep)
		r.Go(keeper.ListNodes)
	}
	return nil
}

func (p *realIPsPart) Close() error { return p.rules.Close() }
