package agent

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync/atomic"

	gatewaypath "causeway/agent/internal/gateway/path"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/services"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/lb/routing/served"
	"causeway/observe/api"
	"causeway/tunnel/host"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// gatewayPathPart directs Gateways' addresses to the gateway proxy, and announces
// load balancer addresses. gossipPart runs it, because gossip carries its election.
type gatewayPathPart struct {
	cfg            Config
	log            *slog.Logger
	tables         *table.Tables
	store          kvstore.Store
	channels       *peers.Channels
	bpf            *datapath.Datapath
	device         vxlan.Device
	localAddresses *host.LocalAddresses
	upkeep         *upkeep.Upkeep
	node           identity.Node
	claims         *clustermesh.Claims
	own            *clustermesh.Own
	gatewayRows    *gatewayrows.Rows
	kubernetes     *watch.Source

	path  *gatewaypath.Path
	rules *host.GatewayRules
	// The node announces only what no other can while the Node is excluded from
	// external load balancers, or is cordoned.
	excluded, cordoned atomic.Bool
}

func (p *gatewayPathPart) Start(_ context.Context, r *runner) error {
	routes, err := host.NewVirtualIPs(p.localAddresses)
	if err != nil {
		return err
	}
	p.rules, err = host.NewGatewayRules(host.GatewayRulesConfig{
		Chained: p.cfg.Cluster.Chained, Tunnel: p.device.Name, PodLinks: pods.LinkPrefix,
		NoMasquerade: !p.cfg.Masquerade.enabled(),
	})
	if err != nil {
		return err
	}
	var report func(served.Report)
	if p.cfg.Kubernetes.Enabled() { // Only the controller reads the records.
		reporter := served.NewReporter(p.store, p.log)
		report = reporter.Set
		r.Go(reporter.Run)
	}
	p.excluded.Store(p.cfg.wasExcluded())
	p.cordoned.Store(p.cfg.hasNodeMark(cordonedFile))
	solicited := new(host.Solicited)
	p.path = gatewaypath.New(gatewaypath.Config{
		Tables: p.tables, Node: p.node, Gateway: p.bpf.Gateway(), Log: p.log,
		Routes: routes, Rules: p.rules, Solicited: solicited,
		Synced:     p.channels.OwnSynced(),
		Complete:   p.gatewayRows.Complete,
		Restored:   func() bool { return p.gatewayRows.Restored() && wait.IsClosed(p.channels.OwnUsable()) },
		Guard:      services.Guard(p.cfg.Cluster.Name, p.tables, p.claims, p.channels.StoreAt),
		SetSubnets: p.own.SetSubnets,
		Reserved:   p.cfg.workloadAPIAddresses(p.node),
		HostPorts:  p.hostPorts,

		PeersSynced: p.channels.PeersUsable,
		Excluded:    func() bool { return p.excluded.Load() || p.cordoned.Load() },
		WaitFile:    filepath.Join(p.cfg.StateDir, "peers-pending"),
		Report:      report,
	})
	p.upkeep.Add(routes.Keep)
	p.upkeep.Add(p.rules.Keep)
	p.upkeep.Add(solicited.Keep)
	r.api.AddToStatus(func(s *api.Status) { s.Announcements = p.path.Announcements() })
	r.reconcilers.OnPrune(p.path.Again)
	r.problems.Register(p.path.Problems)
	return nil
}

// hostPorts returns the TCP host ports that pods have on the node's main address.
func (p *gatewayPathPart) hostPorts() (ports []uint16) {
	if p.kubernetes == nil {
		return nil
	}

	running, _ := p.kubernetes.RunningPods()
	for _, pod := range running {
		for _, h := range pod.HostPorts {
			anyAddress := !h.Address.IsValid() || h.Address.IsUnspecified()
			if h.Protocol == l4.TCP && (anyAddress || h.Address == p.cfg.Node.Address) {
				ports = append(ports, h.Port)
			}
		}
	}
	return ports
}

func (p *gatewayPathPart) setNode(n watch.OwnNode) {
	p.setMark(&p.excluded, excludedFile, n.Excluded)
	p.setMark(&p.cordoned, cordonedFile, n.Cordoned)
}

func (p *gatewayPathPart) setMark(mark *atomic.Bool, file string, set bool) {
	if mark.Swap(set) == set {
		return
	}
	p.path.Again()
	if err := p.cfg.saveNodeMark(file, set); err != nil {
		p.log.Warn("the agent's next restart may move load balancer addresses and transit links", "error", err)
	}
}

func (p *gatewayPathPart) Close() error {
	_ = p.rules.Close()
	return nil
}
