// Package policies enforces network policies on this node and explains their
// verdicts. It reads the document, identity and endpoint tables, and owns the
// rule sets and the documents applied through the local API. Package policy
// defines the semantics.
package policies

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/internal/inspectkeys"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/observe/api"
	"causeway/policy"
)

// Config holds the node's settings and the dependencies of Policies.
type Config struct {
	Tables *table.Tables
	Node   identity.Node
	Kernel *datapath.Policies
	// Maps, if not nil, replaces Kernel.
	Maps KernelMaps
	// Cilium means that Cilium is known to be the primary CNI plugin.
	Cilium bool
	// SharesCiliumPorts is lb.ServiceView.PeerPorts.
	SharesCiliumPorts bool
	// Mode is the configured mode. Without an Enforcement, Cilium's is followed.
	Mode policy.Mode
	// OptionalMarker, if set, is the file that lets pods start without the agent.
	// It is written only with NoTransit, which keeps them out of other clusters.
	OptionalMarker string
	NoTransit      bool
	// RecentFlows returns the recent connections of this node's pods, and the open
	// connections of the given pods.
	RecentFlows func([]identity.Endpoint) ([]policy.Seen, error)
	Store       kvstore.Store
	// Kubernetes is the source of policies. If nil, they come from the local API.
	Kubernetes *watch.Policies
	// RunningPods, if set, is that of k8s.Source.
	RunningPods func() ([]watch.RunningPod, <-chan struct{})
	// Keys gets the keys for TLS inspection; nil means that there are none. Secrets
	// stores them if there is no Kubernetes.
	Keys    *inspectkeys.Keyring
	Secrets *inspectkeys.Store
	// File caches state from etcd, so that the agent can start while etcd is down.
	File string
	Mesh Mesh
	// Listed, if set, is closed when the tables have the local etcd's first listing,
	// or its last known entries.
	Listed <-chan struct{}
	// HasRoutes, if set, reports the same for the rows of routes, which have the pod guards.
	HasRoutes func() bool
	// Proxies06 has the node's pod-side addresses if proxies of 0.6.0 run as the agent starts.
	Proxies06 []netip.Addr
	// MeshPorts and StorePorts are exempt from host firewalls.
	MeshPorts, StorePorts []uint16
	// So are WireGuardPorts for any address while a peer is on the public path,
	// and TransitPort, if it is not 0.
	WireGuardPorts []uint16
	TransitPort    uint16
	// PeerPorts are the ports of a node that a scope does not close.
	PeerPorts []uint16
	// JoinedHost is as in datapath.Config.
	JoinedHost bool
	// SetPolicyFrontends, if set, is called with whether policies need a frontend
	// for every cluster IP in chained mode; see lb.Frontend.PolicyOnly.
	SetPolicyFrontends func(needed bool)
	// OnApplied, if set, is called with the policies whenever they have been applied. It must not block.
	OnApplied func([]*policy.Policy)
	// EncryptInCluster, if set, is called in chained mode with whether policies need
	// encryption between this cluster's nodes. It must not block.
	EncryptInCluster func(needed bool)
	// PublishDenials, if set, is called with the node's identity.Node.DeniesPods. It must not block.
	PublishDenials func(identity.PodDenials)
	// Masquerades reports whether pods reach an address outside the mesh with their
	// node's source address; nil means never.
	Masquerades func(netip.Addr) bool
	// Announcer returns the node that announces a load balancer IP, or "". It may
	// be nil.
	Announcer func(netip.Addr) string
	// Ask sends a request to Policies.Answer in another cluster.
	Ask func(ctx context.Context, cluster string, question []byte) ([]byte, error)
	// Now dates decisions. The default is time.Now.
	Now func() time.Time
	Log *slog.Logger

	// omissions is written by the enforcer, and read by every view.
	omissions *omissions
}

// Mesh lists the peer clusters and reports which are fully synced.
type Mesh interface {
	Names() []string
	Settled(cluster string) bool
	IsSynced(identity.ClusterID) bool
}

// Policies manages a node's network policies.
type Policies struct {
	cfg      Config
	declared *declaredStore
	enforcer *enforcer
	applied  atomic.Pointer[snapshot]
}

// snapshot is the state that was last applied to the kernel. It is immutable
// once published.
type snapshot struct {
	// entries is nil until policies have been read.
	entries  map[string]*entry
	policies []*policy.Policy
	digest   policy.ID
	mode     policy.Mode
	history  history
	rollout  rollout
	primary  primaryCNI
	auth     authRules
	remote   remoteState
	guards   guardSet
	// admitsUnmarked is true while the guards admit some proxies whatever they send.
	admitsUnmarked bool
	// problems is keyed by pod. unenforced holds the pods whose policies a
	// problem has left unenforced.
	problems   map[string]string
	unenforced map[string]error
	replaced   chan struct{}
}

// New returns a Policies. The BPF maps stay unchanged until Run has loaded the
// policies.
func New(cfg Config) (*Policies, error) {
	if cfg.Maps == nil {
		cfg.Maps = bpfMaps{cfg.Kernel}
	}
	if cfg.Keys == nil {
		cfg.Keys = inspectkeys.New(nil, cfg.Log)
	}
	cfg.omissions = newOmissions()
	p := &Policies{cfg: cfg}
	p.applied.Store(&snapshot{replaced: make(chan struct{})})
	p.declared = newDeclaredStore(cfg)
	saved, err := restore(cfg, p.declared)
	if err != nil {
		return nil, err
	}

	p.enforcer = newEnforcer(cfg, cfg.Maps, saved, p.declared.listed, func(now *snapshot) {
		close(p.applied.Swap(now).replaced)
		if cfg.OnApplied != nil && now.entries != nil {
			cfg.OnApplied(now.policies)
		}
	})
	p.declared.changed = func() {
		p.enforcer.unsaved.Store(true)
		p.enforcer.follow.Again()
	}
	return p, nil
}

// Run keeps the BPF maps in sync with the policies until ctx ends.
//
// awaitProxy blocks until the node's proxy is ready, or gives up waiting.
func (p *Policies) Run(ctx context.Context, awaitProxy func()) error {
	p.enforcer.kernel.awaitProxy = awaitProxy

	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { p.declared.set.Run(ctx); return nil })
	tasks.Go(func() error { return p.enforcer.follow.Run(ctx, p.enforcer.step) })
	tasks.Go(func() error { p.publishReports(ctx); return nil })
	if p.cfg.Kubernetes != nil {
		tasks.Go(func() error { p.emitDenialEvents(ctx); return nil })
	}
	return tasks.Wait()
}

// Settle must be called whenever a cluster may have finished syncing.
func (p *Policies) Settle() {
	p.enforcer.syncChanged.Store(true)
	p.enforcer.follow.Again()
}

// Whole reports whether the table of rule sets has every set that the kernel uses.
func (p *Policies) Whole() bool {
	return p.enforcer.kernel.setsPublished.Load() || !p.enforcer.kernel.maps.Loaded()
}

// Problems describes this node's failures to enforce policies as written.
func (p *Policies) Problems() problem.List {
	return slices.Concat(p.declared.problems(), p.applied.Load().listProblems(), keyProblems(p.cfg.Keys.Status()))
}

func (f *snapshot) listProblems() problem.List {
	const maxProblems = 5
	failures := slices.Sorted(maps.Values(f.problems))
	all := append(modeProblems(f.mode), problem.Reported(problem.Policy, failures...)...)
	return all[:min(len(all), maxProblems)]
}

// current waits until the tables' current contents are applied, and returns the
// result.
func (p *Policies) current(ctx context.Context) (*snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	if now := p.applied.Load(); now.entries == nil {
		select {
		case <-now.replaced:
		case <-ctx.Done():
		}
	}
	done := make(chan struct{})
	p.enforcer.follow.After(ctx, func() { close(done) })
	select {
	case <-done:
		return p.applied.Load(), nil
	case <-ctx.Done():
		if p.applied.Load().entries != nil {
			return nil, api.Unavailable("the agent is still applying a change to the network policies")
		}
		source := "its cluster's etcd"
		if p.cfg.Kubernetes != nil {
			source = "the Kubernetes API server"
		}
		return nil, api.Unavailable("the agent has not read the network policies yet; check that it reaches %s", source)
	}
}
