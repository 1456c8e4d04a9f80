package agent

import (
	"context"
	"net/http"
	"time"

	"causeway/agent/internal/exports"
	"causeway/agent/internal/peers"
	"causeway/clustermesh/table"
	"causeway/clustermesh/visibility"
	"causeway/datapath"
	"causeway/identity"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

// visibleTimeout limits the listing of what a peer can see.
const visibleTimeout = 10 * time.Second

// scopesPart tells the datapath what peers reach: the node's open ports, and their export scopes.
type scopesPart struct {
	noClose
	cfg              Config
	tables           *table.Tables
	store            kvstore.Store
	channels         *peers.Channels
	bpf              *datapath.Datapath
	node             identity.Node
	kubernetes       *watch.Source
	kubernetesSynced <-chan struct{}

	keeper *exports.ScopeWriter
}

func (p *scopesPart) Start(_ context.Context, r *runner) error {
	cfg := exports.Config{
		Tables: p.tables, Node: p.node, Kernel: p.bpf.Scopes(),
		AgentPorts: p.cfg.peerPorts(), MayServe: p.mayServe,
		Complete: p.channels.OwnUsable(), Gone: p.channels.Gone,
	}
	if p.kubernetes != nil {
		cfg.HostPorts = p.chainedHostPorts
		cfg.PodsChanged = p.kubernetes.PodsChanged
		cfg.PortsComplete = []<-chan struct{}{p.kubernetesSynced, p.kubernetes.PodsListed()}
	}
	p.keeper = exports.New(cfg)

	r.api.AddRoute("GET "+api.PathPeers+"/{name}"+api.PathPeerVisible, func(w http.ResponseWriter, req *http.Request) {
		visible, err := p.visibleTo(req.Context(), req.PathValue("name"))
		api.Answer(w, visible, err)
	})
	r.problems.Register(p.keeper.Problems)
	r.Go(p.keeper.Run)
	return nil
}

// mayServe accepts host-network pods. Without Kubernetes, only administrators declare backends.
func (p *scopesPart) mayServe(b lb.Backend) bool {
	if p.kubernetes == nil {
		return true
	}
	_, _, isHostPod := p.kubernetes.HostPod(b)
	return isHostPod
}

// chainedHostPorts returns the host ports that the primary plugin serves.
//
// It serves them from a sandbox's creation on, and the pod's status follows only once containers run.
// Until a port is listed, a peer's pod would reach it as its node, past deny rules. A pod without a
// sandbox lists nothing, or it could open any server of the node.
func (p *scopesPart) chainedHostPorts(attached []identity.Endpoint) (ports []exports.HostPort) {
	if !p.cfg.Cluster.Chained {
		return nil
	}

	add := func(namespace string, all []watch.HostPort) {
		for _, h := range all {
			ports = append(ports, exports.HostPort{Namespace: namespace, Protocol: h.Protocol, Port: h.Port, Address: h.Address})
		}
	}

	source := p.kubernetes
	running, _ := source.RunningPods()
	for _, pod := range running {
		add(pod.Namespace, pod.HostPorts)
	}
	for _, ep := range attached {
		add(ep.Namespace, source.HostPortsOf(ep.Namespace, ep.Name, ep.UID))
	}
	return ports
}

// peerPorts returns the ports of a node that a scope does not close.
func (c *Config) peerPorts() []uint16 { return []uint16{c.Gossip.MeshPort, c.Peering.Port} }

// visibleTo lists what a peer can read, with the filter that etcd applies to it.
func (p *scopesPart) visibleTo(ctx context.Context, peer string) (api.PeerVisible, error) {
	c := p.channels.Get(peer)
	if c == nil || c.Local {
		return api.PeerVisible{}, api.Missing("cluster %.80q is not a connected peer", peer)
	}
	ctx, cancel := context.WithTimeout(ctx, visibleTimeout)
	defer cancel()
	l, err := visibility.List(ctx, p.store, p.cfg.Cluster.Name, peer, c.Peer().Scope.Export)
	if err != nil {
		return api.PeerVisible{}, api.Unavailable("%w", err)
	}
	return api.PeerVisible{
		Local: l.Local, Namespaces: l.Namespaces, Services: l.Services, Pods: l.Pods, Policies: l.Policies,
		Names: l.Names, Nodes: l.Nodes, Identities: l.Identities,
	}, nil
}
