package agent

import (
	"context"
	"errors"
	"net/netip"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/realips"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/tunnel/host"
	"causeway/tunnel/upkeep"
)

// realIPsPart lets the host reach the real IPs of peers that are routed by address.
type realIPsPart struct {
	cfg                Config
	tables             *table.Tables
	channels           *peers.Channels
	bpf                *datapath.Datapath
	routes             *host.Routes
	inheritedPods      map[netip.Addr]identity.ClusterID
	upkeep             *upkeep.Upkeep
	claims             *clustermesh.Claims
	handoverUnfinished func() (bool, <-chan struct{})

	rules *host.PeerNodeRules
}

func (p *realIPsPart) Start(_ context.Context, r *runner) (err error) {
	if p.rules, err = host.NewPeerNodeRules(p.cfg.Cluster.PodCIDRs); err != nil {
		return err
	}
	keeper := &realips.Reconciler{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Shared: p.claims.Shared, SetNodes: p.rules.Set,
		SetPod: func(owner identity.ClusterID, ip netip.Addr, routed bool) error {
			return errors.Join(p.routes.SetPod(owner, ip, routed), p.bpf.Addresses().Hold(owner, ip, routed))
		},
		Suspended: p.handoverUnfinished,
		Complete:  p.channels.PeersUsable,
		Inherited: p.inheritedPods, Synced: p.channels.IsSynced,
	}
	p.inheritedPods = nil
	p.routes.HasPod = keeper.HasPod
	r.problems.Register(keeper.Problems)
	r.Go(keeper.RoutePods)
	if p.cfg.Cluster.RouteByAddress {
		p.upkeep.Add(p.rules.Keep)
		r.Go(keeper.ListNodes)
	}
	return nil
}

func (p *realIPsPart) Close() error { return p.rules.Close() }
