// Package pods connects this node's pods to the network.
//
// It owns the endpoint and host port rows, pod IPs and interfaces, and the file
// that persists them. It reads pod state from Kubernetes. It must not access
// etcd or depend on how pods are published.
package pods

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/clustermesh/table"
	"causeway/identity"
)

// identityTimeout limits how long a new endpoint waits for etcd to allocate its
// identity.
var identityTimeout = 5 * time.Second // a variable for tests

// knownIdentityTimeout replaces it if another node in the cluster already uses
// the labels.
const knownIdentityTimeout = time.Second

// releaseTimeout limits the etcd request that releases an identity. The agent
// retries later.
const releaseTimeout = 5 * time.Second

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
	// Kubernetes provides the node's pods. It is nil outside Kubernetes.
	Kubernetes kubernetes
	// OutsideChain means that the container runtime never calls Causeway's CNI
	// plugin, so all pods are found through Kubernetes.
	OutsideChain bool
	// Admit, if non-nil, blocks until a new pod's policies are enforced.
	Admit func(context.Context, identity.Endpoint) error
	// Away, if non-nil, reports whether the etcd that stores identities is known
	// to be unavailable.
	Away func() bool
	// Encrypted is true if the node has WireGuard tunnels, whose endpoints use
	// addresses from its first pod CIDR.
	Encrypted bool
	Log       *slog.Logger
}

// Pods manages this node's pods. Each kind of pod has its own entry point:
// addDeclared for the local API, addSandbox for a container runtime, and
// addChained and addFound for another CNI plugin. All of them call connect.
type Pods struct {
	cfg   Config
	links podLinks
	// found tracks pods that were running before the agent was installed.
	found foundPods
	// relabels holds Kubernetes pods' current labels until their endpoints have
	// them.
	relabels relabels
	// hostPorts is nil without Kubernetes.
	hostPorts *hostPorts
	// linksChanged is signaled when a pod's interface may have been removed.
	linksChanged chan struct{}

	mu sync.Mutex
	// byID holds the existing endpoints, and pools their addresses.
	byID  map[string]identity.Endpoint
	pools addressPools
	// doubted holds the endpoints whose namespace was missing when they were
	// restored.
	doubted []identity.Endpoint
}

// New returns an empty Pods. Call Restore to load the persisted pods.
func New(cfg Config) *Pods {
	p := &Pods{
		cfg: cfg, links: kernelLinks{}, relabels: newRelabels(), linksChanged: make(chan struct{}, 1),
		byID: map[string]identity.Endpoint{}, pools: newAddressPools(cfg.Node.PodCIDRs),
	}
	if cfg.Node.Chained {
		p.links = chainedLinks{}
	}
	if cfg.Kubernetes != nil {
		p.hostPorts = newHostPorts(cfg.Tables, cfg.Kubernetes, cfg.Node)
	}
	return p
}

// Run reconciles the node's pods with Kubernetes and the kernel until ctx is
// done.
func (p *Pods) Run(ctx context.Context) error {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return p.followLabels(ctx) })
	tasks.Go(func() error { return p.connectFound(ctx) })
	tasks.Go(func() error { return p.followDoubted(ctx) })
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

// place gives a pod its interface, and addresses if it has none. It is called
// with mu held.
type place func(ep identity.Endpoint) (identity.Endpoint, error)

// connect is the common path of all entry points. It gives a pod with known
// labels an identity, an interface and a row, and returns once the pod can send
// and receive. It rolls back on failure or if ctx is done.
func (p *Pods) connect(ctx context.Context, ep identity.Endpoint, at place) (_ identity.Endpoint, err error) {
	ep.Identity, err = p.allocate(ctx, ep.Labels)
	if err != nil {
		return ep, err
	}
	ep, err = p.enter(ep, at)
	if err != nil {
		p.release(ctx, ep.Labels)
		return ep, err
	}
	if err := p.waitReady(ctx, ep); err != nil {
		return ep, errors.Join(err, p.undo(ctx, ep))
	}
	return ep, nil
}

// enter sets up a pod's interface with at, and records the pod.
func (p *Pods) enter(ep identity.Endpoint, at place) (_ identity.Endpoint, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.byID[ep.ID()]; ok {
		return ep, api.Conflict("endpoint %s already exists", ep.ID())
	}
	ep.Created = time.Now()
	if ep, err = at(ep); err != nil {
		return ep, err
	}
	ep = p.claimed(ep)
	p.pools.take(ep.Addresses())
	if err := p.put(ep); err != nil {
		p.forget(ep)
		return ep, errors.Join(err, p.links.Delete(ep.HostLink))
	}
	return ep, nil
}

// put records a pod's current state. It writes the file first, so that the next
// agent knows every row. The caller must hold mu.
func (p *Pods) put(ep identity.Endpoint) error {
	p.byID[ep.ID()] = ep
	if err := p.save(); err != nil {
		return err
	}
	return p.insert(ep)
}

// makeLink is the place function for a pod that Causeway connects itself.
func (p *Pods) makeLink(ep identity.Endpoint) (identity.Endpoint, error) {
	if err := p.pools.next(&ep); err != nil {
		return ep, err
	}
	ep.MTU, ep.HostLink = p.cfg.Node.MTU, hostLink(ep.ID())
	return p.link(ep)
}

func (p *Pods) link(ep identity.Endpoint) (identity.Endpoint, error) {
	if err := checkNetNS(ep.NetNS); err != nil {
		return ep, err
	}
	link, err := p.links.Create(ep)
	if err != nil {
		return ep, err
	}
	return withLink(ep, link), nil
}

// listed formats addresses as a comma-separated list.
func listed(addresses []netip.Addr) string {
	texts := make([]string, len(addresses))
	for i, a := range addresses {
		texts[i] = a.String()
	}
	return strings.Join(texts, ", ")
}

func checkNetNS(path string) error {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return api.Invalid("netns %s does not exist: the pod may have been deleted", path)
	}
	return nil
}

// hostLink returns the name of the host side of a pod's veth. Interface names
// are limited to 15 bytes.
func hostLink(id string) string {
	sum := sha256.Sum256([]byte(id))
	return LinkPrefix + hex.EncodeToString(sum[:])[:12]
}

// undo removes an endpoint after a failed add, unless it has been deleted
// meanwhile.
func (p *Pods) undo(ctx context.Context, ep identity.Endpoint) error {
	_, err := p.disconnect(ctx, ep.ID(), func(now identity.Endpoint) bool {
		return now.Address == ep.Address && now.Created.Equal(ep.Created)
	})
	return err
}

// disconnect removes an endpoint and frees its resources, if it exists and
// meant returns true for it. It reports whether it did.
func (p *Pods) disconnect(ctx context.Context, id string, meant func(identity.Endpoint) bool) (was bool, err error) {
	p.mu.Lock()
	ep, ok := p.byID[id]
	if !ok || !meant(ep) {
		p.mu.Unlock()
		return false, nil
	}
	p.forget(ep)
	err = errors.Join(p.save(), p.remove(ep), p.links.Delete(ep.HostLink))
	p.mu.Unlock()
	p.release(ctx, ep.Labels)
	return true, err
}

// release releases one reference to an identity, even if ctx is done.
func (p *Pods) release(ctx context.Context, labels identity.Labels) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if err := p.cfg.Identities.Release(ctx, labels); err != nil {
		// The agent retries in maintainIdentities.
		p.cfg.Log.Info("identity not released yet", "labels", labels.String(), "error", err)
	}
}

// allocate returns the identity for labels, from etcd or, while that is
// unavailable, from the tables. The timeout is shorter if that fallback exists.
func (p *Pods) allocate(ctx context.Context, labels identity.Labels) (identity.Number, error) {
	timeout, t := identityTimeout, p.cfg.Tables
	known, isKnown := t.IdentityOf(t.DB.ReadTxn(), p.cfg.Node.Cluster, labels)
	if isKnown && p.cfg.Away != nil && p.cfg.Away() {
		return p.cfg.Identities.Adopt(ctx, labels, known) // a request would only time out
	}
	if isKnown {
		timeout = min(timeout, knownIdentityTimeout)
	}
	patience, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	number, err := p.cfg.Identities.Allocate(patience, labels)
	if err == nil {
		return number, nil
	}
	if isKnown {
		return p.cfg.Identities.Adopt(ctx, labels, known)
	}
	return 0, fmt.Errorf(
		"cannot allocate an identity for labels %q: %w (only label sets already in use work without etcd)", labels, err)
}

// Renumber moves endpoints to the new identity of their labels.
func (p *Pods) Renumber(change identity.Renumbered) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, ep := range p.byID {
		if ep.Identity != change.Old || ep.Labels.String() != change.Labels.String() {
			continue
		}
		ep.Identity = change.New
		p.byID[id] = ep
		if err := p.insert(ep); err != nil {
			return err
		}
	}
	return p.save()
}

func (p *Pods) get(id string) (identity.Endpoint, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	ep, ok := p.byID[id]
	return ep, ok
}

func (p *Pods) forget(ep identity.Endpoint) {
	delete(p.byID, ep.ID())
	p.relabels.drop(ep.ID())
	p.pools.give(ep.Addresses())
}

func (p *Pods) insert(ep identity.Endpoint) error {
	t := p.cfg.Tables
	txn := t.DB.WriteTxn(t.Endpoints)
	defer txn.Abort()
	_, _, err := t.Endpoints.Insert(txn, table.NewRow(ep))
	txn.Commit()
	return err
}

func (p *Pods) remove(ep identity.Endpoint) error {
	t := p.cfg.Tables
	txn := t.DB.WriteTxn(t.Endpoints)
	defer txn.Abort()
	err := table.Remove(txn, t.Endpoints, ep.ID())
	txn.Commit()
	return err
}

// waitReady returns when the pod's first process may run.
func (p *Pods) waitReady(ctx context.Context, ep identity.Endpoint) error {
	if err := p.waitReconciled(ctx, ep); err != nil || p.cfg.Admit == nil {
		return err
	}
	return p.cfg.Admit(ctx, ep)
}

// waitReconciled waits until the endpoint is programmed in the kernel, or
// returns the reason that it cannot be.
func (p *Pods) waitReconciled(ctx context.Context, ep identity.Endpoint) error {
	id, t := ep.ID(), p.cfg.Tables
	for {
		answers := t.Endpoints.Answers()
		row, _, changed, ok := t.Endpoints.GetWatch(t.DB.ReadTxn(), t.Endpoints.ByKey(id))
		switch {
		case !ok || row.Object.Address != ep.Address: // deleted, or deleted and added again
			return api.Missing("endpoint %s was deleted concurrently", id)
		case row.Status().Kind == table.Done:
			return nil
		case row.Status().Kind == table.Failed:
			return fmt.Errorf("endpoint %s: %s", id, row.Status().Error)
		}
		select {
		case <-answers:
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
