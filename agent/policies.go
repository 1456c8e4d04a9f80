package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	gatewaypath "causeway/agent/internal/gateway/path"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/inspectkeys"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/services"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/internal/ports"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/observe/api"
)

// policiesPart enforces network policies. l7ProxyPart runs its enforcer, because L7 rules
// wait for the proxy.
type policiesPart struct {
	noClose
	cfg               Config
	log               *slog.Logger
	clock             wallclock.Clock
	tables            *table.Tables
	cilium            ciliumSetup
	store             kvstore.Store
	channels          *peers.Channels
	bpf               *datapath.Datapath
	noTransit         bool
	node              identity.Node
	own               *clustermesh.Own
	encryptInCluster  func(context.Context, encryptionReason, bool)
	gatewayRows       *gatewayrows.Rows
	balancer          *services.Deriver
	kubernetes        *watch.Source
	gatewayPath       *gatewaypath.Path
	inspectionKeys    *inspectkeys.Keyring
	inspectionSecrets *inspectkeys.Store

	// ask sends a query to a peer, through the service that also delivers the peers' queries.
	ask callback[func(context.Context, records.Peer, []byte) ([]byte, error)]

	enforcer *policies.Policies
}

func (p *policiesPart) Start(ctx context.Context, r *runner) error {
	r.require(&p.ask)

	cfg, err := p.config(ctx)
	if err != nil {
		return err
	}
	cfg.Kernel = p.bpf.Policies()
	cfg.RecentFlows = p.bpf.RecentFlows
	cfg.HasRoutes = func() bool { return p.gatewayRows.Listed() || p.gatewayRows.Restored() }
	if proxy.Runs06(ctx, p.cfg.proxyDir()) || proxy.Runs06(ctx, p.cfg.gatewayDir()) {
		cfg.Proxies06 = p.node.PodSides()
	}
	return p.enforce(cfg, r)
}

func (p *policiesPart) config(ctx context.Context) (_ policies.Config, err error) {
	c := p.cfg
	meshPorts := []uint16{c.Gossip.Port, c.Gossip.MeshPort, c.Peering.Port, c.Transit.ClusterPort}
	cfg := policies.Config{
		Tables: p.tables, Node: p.node,
		Store: p.store, Listed: p.channels.OwnListed(), Mesh: p.channels,
		File: filepath.Join(c.StateDir, "policies.json"), Log: p.log, Now: p.clock.Now, Cilium: p.cilium.primary,
		Keys: p.inspectionKeys, Secrets: p.inspectionSecrets, Mode: c.Policy.mode(),
		MeshPorts:      append(meshPorts, p.cilium.wireGuardPorts...),
		StorePorts:     append(storePorts(c.KVStore.Endpoints, c.Kubernetes.Enabled()), c.ControlPorts.ports()...),
		WireGuardPorts: p.cilium.wireGuardPorts, TransitPort: c.Transit.Port, PeerPorts: c.peerPorts(),
		JoinedHost:         c.Joined,
		SetPolicyFrontends: p.balancer.SetPolicyFrontends,
		OnApplied:          p.balancer.SetPolicies,
		SharesCiliumPorts:  p.cilium.sharesPorts,
		Masquerades:        c.Masquerade.applies, Announcer: p.announcer, Ask: p.askPeer,
		PublishDenials: func(denials identity.PodDenials) { p.own.SetPodDenials(ctx, denials) },
	}
	cfg.EncryptInCluster = func(needed bool) { p.encryptInCluster(ctx, forAuthentication, needed) }
	if source := p.kubernetes; source != nil {
		cfg.OptionalMarker = api.OptionalMarker(c.Socket)
		cfg.NoTransit = p.noTransit
		cfg.RunningPods = source.RunningPods
		cfg.Kubernetes, err = source.Policies()
		if err == nil && c.Cluster.Chained {
			cfg.Kubernetes.WatchPlugins()
		}
	}
	return cfg, err
}

func (p *policiesPart) enforce(cfg policies.Config, r *runner) (err error) {
	if p.enforcer, err = policies.New(cfg); err != nil {
		return err
	}
	r.api.AddRoutes(p.enforcer.Handle)
	r.api.AddToStatus(func(s *api.Status) { s.PolicyMode = p.enforcer.Mode() })
	r.api.AddToBundle(p.fillBundle)
	r.problems.Register(p.enforcer.Problems)
	r.reconcilers.OnPrune(p.enforcer.Settle)
	return nil
}

func (p *policiesPart) fillBundle(_ context.Context, b *sections.Bundle) {
	b.AddJSON("policies/rules", p.enforcer.AllRules(), nil)

	drops, err := p.enforcer.Drops()
	b.AddJSON("policies/drops", drops, err)
}

// announcer returns the node that announces a load balancer IP, or "".
func (p *policiesPart) announcer(ip netip.Addr) string {
	for _, announcement := range p.gatewayPath.Announcements() {
		if announcement.Address == ip {
			return announcement.Node
		}
	}
	return ""
}

// askPeer sends a policy query to another cluster.
func (p *policiesPart) askPeer(ctx context.Context, cluster string, query []byte) ([]byte, error) {
	c := p.channels.Get(cluster)
	if c == nil || c.Local {
		return nil, fmt.Errorf("cluster %s is not connected", cluster)
	}
	return p.ask.get()(ctx, c.Peer(), query)
}

// applies reports whether pod traffic to an IP outside the mesh is masqueraded.
func (m MasqueradeConfig) applies(to netip.Addr) bool {
	return m.enabled() && !slices.ContainsFunc(m.Exclude, func(cidr netip.Prefix) bool { return cidr.Contains(to) })
}

// ports returns the ports for certificate renewal, the CA holder and etcd's
// quorum.
func (c ControlPortsConfig) ports() []uint16 {
	ports := []uint16{cmp.Or(c.NodeAPI, nodeapi.Port), cmp.Or(c.Holder, peering.DefaultHolderPort)}
	if c.EtcdPeer != 0 {
		ports = append(ports, c.EtcdPeer)
	}
	return ports
}

// storePorts returns the local etcd's ports, and the default client and member ports of
// "clustermesh install" and of etcd. In Kubernetes, the latter are those of its own etcd.
func storePorts(endpoints []string, kubernetes bool) []uint16 {
	ports := []uint16{ports.EtcdClient, ports.EtcdPeer}
	if !kubernetes {
		ports = append(ports, 2379, 2380)
	}

	for _, e := range endpoints {
		if port, err := strconv.ParseUint(strings.TrimSuffix(e[strings.LastIndex(e, ":")+1:], "/"),
			10, 16); err == nil {
			ports = append(ports, uint16(port))
		}
	}
	return ports
}
