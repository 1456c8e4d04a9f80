package agent

import (
	"context"
	"time"

	"causeway/agent/api"
	"causeway/agent/internal/exports"
	"causeway/clustermesh/table"
	"causeway/clustermesh/visibility"
	"causeway/lb"
)

// visibleTimeout limits the listing of what a peer can see.
const visibleTimeout = 10 * time.Second

// scopesPart enforces the peers' export scopes in the datapath.
type scopesPart struct {
	noClose
	cfg        *Config
	tables     *table.Tables
	store      *storePart
	datapath   *datapathPart
	node       *nodePart
	kubernetes *kubernetesPart

	keeper *exports.Keeper
}

func (p *scopesPart) Start(_ context.Context, r *runner) error {
	channels := p.store.channels
	p.keeper = exports.New(exports.Config{
		Tables: p.tables, Node: p.node.info, Kernel: p.datapath.bpf.Scopes(),
		AgentPorts: p.cfg.peerPorts(), IsHostPod: p.isHostPod,
		Complete: func() bool { return channels.IsUsable(p.cfg.Cluster.ID) }, Gone: channels.Gone,
	})
	r.api.PeerVisible = p.visibleTo
	r.Report(api.ProblemNotApplied, p.keeper.Problems)
	r.Go(p.keeper.Run)
	return nil
}

func (p *scopesPart) isHostPod(b lb.Backend) (is bool) {
	if source := p.kubernetes.source; source != nil {
		_, _, is = source.HostPod(b)
	}
	return is
}

// peerPorts returns the ports of a node that a scope does not close.
func (c *Config) peerPorts() []uint16 { return []uint16{c.Gossip.MeshPort, c.Peering.Port} }

// visibleTo lists what a peer can read, with the filter that etcd applies to it.
func (p *scopesPart) visibleTo(ctx context.Context, peer string) (api.PeerVisible, error) {
	c := p.store.channels.Get(peer)
	if c == nil || c.Local {
		return api.PeerVisible{}, api.Missing("cluster %.80q is not a connected peer", peer)
	}
	ctx, cancel := context.WithTimeout(ctx, visibleTimeout)
	defer cancel()
	l, err := visibility.List(ctx, p.store.etcd, p.cfg.Cluster.Name, peer, c.Peer().Scope.Export)
	if err != nil {
		return api.PeerVisible{}, api.Unavailable("%w", err)
	}
	return api.PeerVisible{
		Local: l.Local, Namespaces: l.Namespaces, Services: l.Services, Pods: l.Pods, Policies: l.Policies,
		Names: l.Names, Nodes: l.Nodes, Identities: l.Identities,
	}, nil
}
