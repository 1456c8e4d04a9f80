package agent

import (
	"context"
	"log/slog"
	"path/filepath"

	"causeway/agent/host/hostdns"
	"causeway/agent/internal/gate"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/policies"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/observe/api"
)

// podsPart is the source of this node's pods.
type podsPart struct {
	noClose
	cfg             Config
	log             *slog.Logger
	tables          *table.Tables
	cilium          ciliumSetup
	gate            *gate.Gate
	store           kvstore.Store
	enableBigTCP    func(identity.Endpoint)
	node            identity.Node
	own             *clustermesh.Own
	allocator       *identity.Allocator
	kubernetes      *watch.Source
	policies        *policies.Policies
	awaitEncryption func(context.Context, identity.Endpoint) error

	// awaitVacated returns once no connection is balanced to an earlier pod with the same IP.
	awaitVacated callback[func(context.Context, identity.Endpoint) error]

	manager *pods.Pods
}

// Start restores the pods saved before the restart.
func (p *podsPart) Start(_ context.Context, r *runner) error {
	r.require(&p.awaitVacated)

	cfg := pods.Config{
		Tables: p.tables, Identities: p.allocator, Node: p.node, Log: p.log,
		File:         filepath.Join(p.cfg.StateDir, "endpoints.json"),
		NamespaceDir: datapath.NamespaceDir(p.cfg.BPFFS),
		Admit:        p.admit,
		Away:         func() bool { return !p.store.Status().Connected },
		Encrypted:    p.cfg.Encryption.Mode != identity.EncryptOff,
		OutsideChain: p.cilium.primary,
		PeerPorts:    p.cilium.sharesPorts,
	}
	if h := p.cfg.HostDNS; h.Enabled {
		cfg.DNS = func(namespace string) *api.ContainerDNS {
			return &api.ContainerDNS{
				Server: hostdns.ContainerAddress(p.node), Search: hostdns.SearchDomains(namespace, h.domain()),
			}
		}
	}
	if p.gate != nil {
		cfg.AdmitUnattached = p.admitUnattached
	}
	source := p.kubernetes
	if source != nil {
		cfg.Kubernetes = source
	}
	p.manager = pods.New(cfg)
	if source != nil {
		source.OnPodLabels(p.manager.Relabel)
	}
	r.api.AddRoutes(p.manager.Handle)
	r.problems.Register(p.manager.Problems, func() problem.List {
		return clustermesh.LostClaims(p.tables, p.node.NodeName())
	})
	r.ReportResources(p.manager.Usage)
	r.Go(p.manager.Run)
	if err := p.manager.Restore(); err != nil {
		return err
	}

	if source != nil {
		p.own.SetDeparted(p.manager.Departures(), source.Synced())
	}
	return nil
}

// admit prepares a connected pod for its first process.
func (p *podsPart) admit(ctx context.Context, ep identity.Endpoint) error {
	p.enableBigTCP(ep)
	// The gate admits the pods that etcd may depend on.
	if err := p.awaitEncryption(ctx, ep); err != nil && (p.gate == nil || p.admitUnattached(ctx, ep) != nil) {
		return api.Unavailable("pod %s waits, because its traffic must be encrypted: %w", ep.ID(), err)
	}
	if err := p.awaitVacated.get()(ctx, ep); err != nil {
		return err
	}
	return p.policies.Admit(ctx, ep)
}

// admitUnattached returns why a pod may not start before it has an identity, or nil.
func (p *podsPart) admitUnattached(ctx context.Context, ep identity.Endpoint) error {
	shared, _ := p.policies.Shared()
	return p.gate.Admit(ctx, ep.Namespace, ep.Name, ep.UID, shared)
}
