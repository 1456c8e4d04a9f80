package agent

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync/atomic"

	gatewaypath "causeway/agent/internal/gateway/path"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/lb/routing/served"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// gatewayPathPart directs Gateways' addresses to the gateway proxy, and announces
// load balancer addresses. gossipPart runs it, because gossip carries its election.
type gatewayPathPart struct {
	cfg         Config
	log         *slog.Logger
	tables      *table.Tables
	store       *storePart
	datapath    *datapathPart
	routes      *routesPart
	upkeep      *upkeepPart
	node        *nodePart
	gatewayRows *gatewayRowsPart
	kubernetes  *kubernetesPart

	path  *gatewaypath.Path
	rules *host.GatewayRules
	// again is path.Again.
	again func()
	// The node announces only what no other can while the Node is excluded from
	// external load balancers, or is cordoned.
	excluded, cordoned atomic.Bool
}

func (p *gatewayPathPart) Start(_ context.Context, r *runner) error {
	routes, err := host.NewVirtualIPs(p.routes.locals)
	if err != nil {
		return err
	}
	p.rules, err = host.NewGatewayRules(host.GatewayRulesConfig{
		Chained: p.cfg.Cluster.Chained, Tunnel: p.datapath.device.Name, PodLinks: pods.LinkPrefix,
		NoMasquerade: !p.cfg.Masquerade.enabled(),
	})
	if err != nil {
		return err
	}
	var report func(served.Report)
	if p.cfg.Kubernetes.Enabled() { // Only the controller reads the records.
		reporter := served.NewReporter(p.store.client, p.log)
		report = reporter.Set
		r.Go(reporter.Run)
	}
	p.excluded.Store(p.cfg.wasExcluded())
	p.cordoned.Store(p.cfg.hasNodeMark(cordonedFile))
	solicited := new(host.Solicited)
	p.path = gatewaypath.New(gatewaypath.Config{
		Tables: p.tables, Node: p.node.info, Gateway: p.datapath.bpf.Gateway(), Log: p.log,
		Routes: routes, Rules: p.rules, Solicited: solicited,
		Synced:     p.store.channels.OwnSynced(),
		Complete:   p.gatewayRows.rows.Complete,
		Restored:   func() bool { return p.gatewayRows.rows.Restored() && wait.IsClosed(p.store.channels.OwnUsable()) },
		Guard:      services.Guard(p.cfg.Cluster.Name, p.tables, p.node.claims, p.store.channels.StoreAt),
		SetSubnets: p.node.own.SetSubnets,
		Reserved:   p.cfg.workloadAPIAddresses(p.node.info),
		HostPorts:  p.hostPorts,

		PeersSynced: p.store.channels.PeersUsable,
		Excluded:    func() bool { return p.excluded.Load() || p.cordoned.Load() },
		WaitFile:    filepath.Join(p.cfg.StateDir, "peers-pending"),
		Report:      report,
	})
	p.again = p.path.Again
	p.upkeep.checks.Add(routes.Keep)
	p.upkeep.checks.Add(p.rules.Keep)
	p.upkeep.checks.Add(solicited.Keep)
	r.api.AddToStatus(func(s *api.Status) { s.Announcements = p.path.Announcements() })
	r.reconcilers.OnPrune(p.path.Again)
	r.problems.Register(p.path.Problems)
	return nil
}

// hostPorts returns the TCP host ports that pods have on the node's main address.
func (p *gatewayPathPart) hostPorts() (ports []uint16) {
	if p.kubernetes.source == nil {
		return nil
	}

	running, _ := p.kubernetes.source.RunningPods()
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
