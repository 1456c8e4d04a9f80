package agent

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"time"

	gatewaypath "causeway/agent/internal/gateway/path"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/companion"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// gatewayProxyPart supervises and configures the gateway proxy.
type gatewayProxyPart struct {
	noClose
	cfg              Config
	log              *slog.Logger
	tables           *table.Tables
	channels         *peers.Channels
	gatewayGroup     *companion.Group
	bpf              *datapath.Datapath
	node             identity.Node
	gatewayRows      *gatewayrows.Rows
	balancer         *services.Deriver
	kubernetesSynced <-chan struct{}
	gatewayPath      *gatewaypath.Path
	policies         *policies.Policies
	flowCollector    *flowCollectorPart
	roundTrips       func() map[string]time.Duration

	proxies  *proxy.Proxies
	feedGate *feedGate
}

func (p *gatewayProxyPart) Start(_ context.Context, r *runner) error {
	cfg, err := p.cfg.proxyConfig(p.bpf, p.flowCollector)
	if err != nil {
		return err
	}
	cfg.Gateway, cfg.Dir, cfg.Agent = true, p.cfg.gatewayDir(), proxy.GatewayFeedSocket(p.cfg.gatewayDir())
	cfg.Changed = p.gatewayPath.SetServing
	cfg.Group = p.gatewayGroup
	if p.proxies, err = proxy.New(cfg, p.bpf.Gateway(), p.wanted, p.log); err != nil {
		return err
	}
	p.feedGate = &feedGate{channels: p.channels}

	r.problems.Register(func() problem.List {
		if why := p.blocked(); why != "" {
			return problem.List{problem.New(problem.Gateway, "%s", why)}
		}
		return nil
	})
	r.ReportResources(proxyResources(p.proxies, p.tables))
	r.bundleLog("gateway-log.txt", p.proxies.LogFile())
	r.Go(p.proxies.Run, func(ctx context.Context) error { return p.serveFeed(ctx, r) })
	return nil
}

// gatewayDir holds the gateway proxy's sockets and log.
func (c *Config) gatewayDir() string { return filepath.Join(c.StateDir, "gateway") }

// wanted reports whether a gateway proxy must be started. One that is
// running is left alone in any case.
func (p *gatewayProxyPart) wanted() (bool, <-chan struct{}) {
	gateways, changed := p.tables.Gateways.AllWatch(p.tables.DB.ReadTxn())
	for row := range gateways {
		if row.Object.Serves(l4.TCP) {
			return p.gatewayRows.Whole(), changed
		}
	}
	return false, changed
}

// blocked explains why a proxy that is needed cannot start, or returns "".
func (p *gatewayProxyPart) blocked() string {
	var missing string
	switch rows := p.gatewayRows; {
	case p.proxies.Serving():
		return ""
	case rows.Restored() && !rows.Whole():
		missing = "etcd has the gateway's configuration"
	case !p.policies.Loaded():
		missing = "the agent has read the network policies"
	default:
		return ""
	}

	for g := range p.tables.Gateways.Objects(p.tables.DB.ReadTxn()) {
		if g.Serves(l4.TCP) {
			return "this node has no gateway proxy, and starts one only once " + missing
		}
	}
	return ""
}

// outage explains why no proxy serves the gateways, or returns "".
func (p *gatewayProxyPart) outage() string { return cmp.Or(p.blocked(), p.proxies.Outage()) }

// serveFeed configures gateway proxies until ctx is done. A node that
// cannot do so still serves everything else.
func (p *gatewayProxyPart) serveFeed(ctx context.Context, r *runner) error {
	listener := awaitListener(ctx, r, problem.Gateway, "this node cannot start or update its gateway proxy",
		func() bool { wanted, _ := p.wanted(); return wanted },
		func() (net.Listener, error) {
			return proxy.ListenGatewayFeed(proxy.GatewayFeedSocket(p.cfg.gatewayDir()))
		})
	if listener == nil {
		return nil
	}
	started := time.Now()
	self := proxy.GatewaySelf(p.node)
	self.Flows = p.cfg.Flows.On()
	feed := &proxy.Feed{
		Gateway: true, Tables: p.tables, Certificates: p.gatewayRows.Certificates(),
		Self: self, RTTs: p.roundTrips, Derived: p.balancer.After, Readers: &p.proxies.Readers,
		Policies: p.policies.NewGatewayFeed,
		Ready: func(derived bool) bool {
			if !p.policies.Loaded() {
				return false // A new proxy would admit the clients that they deny.
			}

			// Without the Services, a new proxy is better than none, but it must not
			// replace one that has them.
			services := wait.IsClosed(p.kubernetesSynced) || (!p.proxies.Serving() && time.Since(started) > peers.PeersGrace)
			return services && p.gatewayRows.Whole() && p.feedGate.isOpen(p.proxies, derived, started)
		},
		// The restored rows have no certificates, so the proxy must keep its own.
		Partial: func() bool {
			return p.gatewayRows.Restored() && wait.IsClosed(p.kubernetesSynced) && p.channels.AllUsable(started)
		},
	}
	return feed.Serve(ctx, listener)
}
