package agent

import (
	"io"

	"causeway/agent/api"
	gatewaypath "causeway/agent/internal/gateway/path"
	"causeway/agent/pods"
	"causeway/agent/services"
	"causeway/tunnel"
)

// setupGatewayPath creates the component that directs Gateways' addresses to
// the gateway proxy and announces load balancer addresses. The caller must
// close the result.
func (a *agent) setupGatewayPath() (io.Closer, error) {
	routes, err := tunnel.NewVirtualIPs(a.locals)
	if err != nil {
		return nil, err
	}
	rules, err := tunnel.NewGatewayRules(tunnel.GatewayRulesConfig{
		Chained: a.cfg.Cluster.Chained, Tunnel: a.device.Name, PodLinks: pods.LinkPrefix,
		NoMasquerade: !a.cfg.Masquerade.enabled(),
	})
	if err != nil {
		return nil, err
	}
	solicited := new(tunnel.Solicited)
	a.gatewayPath = gatewaypath.New(gatewaypath.Config{
		Tables: a.tables, Node: a.node, Gateway: a.datapath.Gateway(), Routes: routes, Rules: rules,
		Solicited: solicited,
		Synced:    func() bool { return a.channels.IsSynced(a.cfg.Cluster.ID) }, Complete: a.gatewayRows.Complete,
		Guard:      services.Guard(a.cfg.Cluster.Name, a.tables, a.claims, a.channels.StoreAt),
		SetSubnets: a.local.SetSubnets, Log: a.log,
		Reserved: a.cfg.workloadAPIAddresses(),
	})
	a.upkeep.Add(routes.Keep)
	a.upkeep.Add(rules.Keep)
	a.upkeep.Add(solicited.Keep)
	a.reconcilers.OnPrune(a.gatewayPath.Again)
	a.reconcilers.AskAs(api.ProblemGateway, a.gatewayPath.Problems)
	return rules, nil
}
