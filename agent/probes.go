package agent

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"causeway/agent/internal/links"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/tunnels"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/tunnel/transit"
	"causeway/tunnel/underlay"
)

// probesPart probes the datapath to other nodes, to find blocked ports and path MTUs
// and to measure RTTs.
type probesPart struct {
	cfg         Config
	log         *slog.Logger
	tables      *table.Tables
	transit     *transit.Client
	bpf         *datapath.Datapath
	encryption  *tunnels.Encryption
	tunnels     *tunnels.Deriver
	tunnelPorts *tunnels.Ports
	node        identity.Node

	// blocked explains why a cluster cannot be reached, and doubt has a node checked.
	// The parts that provide them send their probes through this one.
	blocked callback[func(cluster string) string]
	doubt   callback[func(identity.NodeName)]

	echo      *datapath.Echo
	closeEcho func()
	links     *links.Links
	// own probes the nodes of this cluster.
	own *links.Own
}

func (p *probesPart) Start(_ context.Context, r *runner) (err error) {
	r.require(&p.blocked, &p.doubt)

	if p.echo, err = p.bpf.OpenEcho(); err != nil {
		return err
	}
	p.closeEcho = sync.OnceFunc(func() { _ = p.echo.Close() })
	enc := p.encryption
	ports := p.tunnelPorts
	p.links = links.New(links.Config{
		Tables: p.tables, Self: p.node.NodeName(), Echo: p.echo, MTU: enc.MTU(), MTUTo: p.mtuTo,
		LinkDown: p.linkDown, Narrowed: p.tunnels.SetMTU, Renew: enc.Renew, Unlearn: p.unlearnMTU,
		Closed: func(n identity.Node, _ time.Time) string { return p.blocked.get()(n.Cluster) },
		Doubt:  func(n identity.NodeName) { p.doubt.get()(n) },
	})
	p.own = &links.Own{
		Cluster: p.cfg.Cluster.Name, Links: p.links, Ports: ports, Gossip: p.cfg.Gossip.Port,
		Alive: func() []identity.Node { return liveNodes(p.tables, p.cfg.Cluster.Name) }, Dropped: peers.Dropped,
	}
	r.problems.RegisterAt(problems.Network, p.own.Narrowed)

	// A chained cluster needs its tunnel too: for proxies, deny rules and the confirmation of backends.
	r.Go(p.own.Run)
	return nil
}

func (p *probesPart) Close() error {
	p.closeEcho()
	return nil
}

func (p *probesPart) problems() problem.List { return p.own.Problems() }

// mtuTo implements links.Config.MTUTo. The tunnel within the cluster carries larger packets than
// those to peers, if only the latter are encrypted.
func (p *probesPart) mtuTo(n identity.Node) int {
	enc := p.encryption
	tunnels := p.tables.Tunnels
	row, _, ok := tunnels.Get(p.tables.DB.ReadTxn(), tunnels.ByKey(n.NodeName().String()))
	if ok && n.Cluster == p.cfg.Cluster.Name && row.Object.Mode == identity.TunnelPlain {
		return enc.PodMTU()
	}
	return enc.MTUTo(n)
}

// unlearnMTU implements links.Config.Unlearn.
func (p *probesPart) unlearnMTU(n identity.Node, timeout time.Duration) {
	to := p.tunnelPorts.Endpoint(n)
	if !to.IsValid() {
		return
	}

	forgot, err := underlay.RecheckPathMTU(to, timeout)
	if err != nil {
		p.log.Debug("cannot recheck the kernel's path MTU, which expires by itself", "node", n.NodeName(), "error", err)
	}
	if forgot {
		p.log.Info("removed a path MTU that no router reports any longer", "node", n.NodeName())
	}
}

// linkDown reports whether a peer is on the transit path, and this node has no
// working link to it. It takes no lock of gossip or links, which call it.
func (p *probesPart) linkDown(cluster string) bool {
	nodes := p.tables.Nodes
	for row := range nodes.Prefix(p.tables.DB.ReadTxn(), nodes.ByKey(cluster+"/")) {
		return row.Object.Path == identity.PathTransit && !p.transit.Up(cluster)
	}
	return false
}

// roundTrips returns the RTT to each peer: that of the pod path if it was
// measured, or else that of gossip.
func (p *probesPart) roundTrips() map[string]time.Duration {
	rtts := map[string]time.Duration{}
	for row := range p.tables.Reaches.All(p.tables.DB.ReadTxn()) {
		if row.Object.RTT > 0 {
			rtts[row.Object.Cluster] = time.Duration(row.Object.RTT * float64(time.Millisecond))
		}
	}
	maps.Copy(rtts, p.links.RoundTrips())
	return rtts
}
