// Package pods connects this node's pods to the network.
//
// It owns the endpoint and host port rows, pod IPs and interfaces, and the file
// that persists them. It reads pod state from Kubernetes. It must not access
// etcd or depend on how pods are published.
package pods

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// LinkPrefix is the name prefix of the pods' host-side interfaces.
const LinkPrefix = "cw"

// Config holds the settings and dependencies of Pods.
type Config struct {
	Tables     *table.Tables
	Identities *identity.Allocator
	// Node provides the pod CIDRs, the pod MTU and whether the node is in chained
	// mode.
	Node identity.Node
	// File persists the pods across agent restarts.
	File string
	// NamespaceDir holds the forwarders' network namespaces.
	NamespaceDir string
	// Kubernetes provides the node's pods. It is nil outside Kubernetes.
	Kubernetes kubernetes
	// DNS, if non-nil, returns the resolver for a namespace's containers.
	DNS func(namespace string) *api.ContainerDNS
	// OutsideChain means that the container runtime never calls Causeway's CNI
	// plugin, so all pods are found through Kubernetes.
	OutsideChain bool
	// PeerPorts is lb.ServiceView.PeerPorts, which needs the host ports in the tables.
	PeerPorts bool
	// Admit, if non-nil, blocks until a new pod's policies are enforced.
	Admit func(context.Context, identity.Endpoint) error
	// AdmitUnattached, if non-nil, returns why a chained pod may not start while
	// etcd cannot give it an identity, or nil if it may. It is attached later.
	AdmitUnattached func(context.Context, identity.Endpoint) error
	// Away, if non-nil, reports whether the etcd that stores identities is known
	// to be unavailable.
	Away func() bool
	// Encrypted is true if the node has WireGuard tunnels, whose endpoints use
	// addresses from its first pod CIDR.
	Encrypted bool
	Log       *slog.Logger
}

// Pods manages this node's pods. Each kind of pod has its own entry point:
// addDeclared for the local API, sandboxes and addContainer for runtimes, discovery for
// pods that predate the agent, and PutForwarder. All of them call registry.connect.
type Pods struct {
	cfg        Config
	identities *identitySource
	registry   *registry
	relabeler  *relabeler
	sandboxes  *sandboxes
	discovery  *discovery
	failedAdds failedAdds
	// hostPorts is nil without Kubernetes.
	hostPorts *hostPorts
}

// New returns an empty Pods. Call Restore to load the persisted pods.
func New(cfg Config) *Pods {
	p := &Pods{cfg: cfg}
	queue := newRelabelQueue()
	p.identities = &identitySource{
		allocator: cfg.Identities, tables: cfg.Tables, node: cfg.Node, unavailable: cfg.Away, log: cfg.Log,
	}
	p.registry = newRegistry(cfg, p.identities, queue)
	p.relabeler = &relabeler{
		queue: queue, registry: p.registry, identities: p.identities, kubernetes: cfg.Kubernetes, log: cfg.Log,
	}
	p.sandboxes = &sandboxes{kubernetes: cfg.Kubernetes, registry: p.registry, relabeler: p.relabeler, log: cfg.Log}
	p.discovery = &discovery{
		kubernetes: cfg.Kubernetes, outsideChain: cfg.OutsideChain, registry: p.registry, sandboxes: p.sandboxes,
		log: cfg.Log,
	}
	if cfg.Kubernetes != nil {
		p.hostPorts = newHostPorts(cfg.Tables, cfg.Kubernetes, cfg.Node)
		p.hostPorts.chained = cfg.Node.Chained && !cfg.PeerPorts
	}
	return p
}

// Run reconciles the node's pods with Kubernetes and the kernel until ctx is
// done.
func (p *Pods) Run(ctx context.Context) error {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return p.relabeler.followLabels(ctx) })
	if p.cfg.Node.Chained && p.cfg.Kubernetes != nil {
		tasks.Go(func() error { return p.discovery.run(ctx) })
	}
	tasks.Go(func() error { return p.registry.reapDeleted(ctx) })
	if p.registry.mayGetOthersIPs() {
		tasks.Go(func() error { return p.registry.keepSnapshots(ctx) })
	}
	if p.hostPorts != nil {
		tasks.Go(func() error { return p.hostPorts.Run(ctx) })
	}
	return tasks.Wait()
}

// HostPorts returns a channel that is closed once the node serves the host ports
// of all pods that existed at startup. It returns nil without Kubernetes.
func (p *Pods) HostPorts() <-chan struct{} {
	if p.hostPorts == nil {
		return nil
	}
	return p.hostPorts.complete
}

// Renumber moves endpoints to the new identity of their labels.
func (p *Pods) Renumber(change identity.Renumbered) error { return p.registry.renumber(change) }

// Problems returns pod problems that no row status reflects.
func (p *Pods) Problems() problem.List {
	return slices.Concat(p.registry.tunnelAddressConflicts(), p.relabeler.queue.problems(), p.discovery.problems(),
		p.failedAdds.problems(time.Now()))
}
