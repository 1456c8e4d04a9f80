package pods

import (
	"context"
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"strconv"

	"causeway/agent/internal/statefile"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/validate"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// PutForwarder creates a forwarder (see [identity.Forward]) with the fields of want,
// or updates its Labels, State, Serves and Forwards in place. Calls for the same
// endpoint must not be concurrent.
func (p *Pods) PutForwarder(ctx context.Context, want identity.Endpoint) (_ identity.Endpoint, err error) {
	r := p.registry
	want.Labels = withNamespace(want.Labels, want.Namespace)
	if err := errors.Join(validate.Endpoint(want.ID()), identity.CheckLabels(want.Labels)); err != nil {
		return want, api.Invalid("%w", err)
	}
	ep, exists := r.get(want.ID())
	if exists && (ep.Forwarder == 0 || ep.Service != want.Service) {
		return want, api.Conflict("endpoint %s already exists", want.ID())
	}
	if exists {
		_, exists, err = r.findLink(ep)
		if err == nil && !exists {
			err = p.DeleteForwarder(ctx, ep.ID())
		}
	}
	switch {
	case err != nil:
	case !exists:
		_, err = r.connect(ctx, want, r.createForwarder)
	case !maps.Equal(ep.Labels, want.Labels):
		var number identity.Number
		if number, err = r.identities.allocate(ctx, want.Labels); err == nil {
			err = r.switchIdentity(ctx, ep, want.Labels, number)
		}
	}
	if err != nil && !exists {
		return want, err
	}
	// New labels may have to wait for etcd, but closing a port must not.
	ep, failed := r.updateForwarder(want)
	return ep, errors.Join(err, failed)
}

// DeleteForwarder deletes a forwarder if it exists, which ends its connections.
func (p *Pods) DeleteForwarder(ctx context.Context, id string) error {
	_, err := p.registry.disconnect(ctx, id, isForwarder)
	return err
}

// Forwarders lists the forwarders, ordered by ID.
func (p *Pods) Forwarders() []identity.Endpoint {
	p.registry.mu.Lock()
	defer p.registry.mu.Unlock()
	_, forwarders := p.registry.byKind()
	return forwarders
}

func isForwarder(ep identity.Endpoint) bool { return ep.Forwarder != 0 }

// byKind lists the endpoints, ordered by ID. The caller must hold mu.
func (r *registry) byKind() (pods, forwarders []identity.Endpoint) {
	pods = []identity.Endpoint{}
	for _, id := range slices.Sorted(maps.Keys(r.byID)) {
		if ep := r.byID[id]; isForwarder(ep) {
			forwarders = append(forwarders, ep)
		} else {
			pods = append(pods, ep)
		}
	}
	return pods, forwarders
}

func (c *Config) forwarderFirewall() host.ForwarderFirewall {
	return host.ForwarderFirewall{PodLinks: LinkPrefix, Kubernetes: c.Kubernetes != nil}
}

// forwardersFile has the forwarders' endpoints, which are not in the pods' file.
func (c *Config) forwardersFile() string {
	return filepath.Join(filepath.Dir(c.File), "forwarders.json")
}

// createForwarder is the linkSetup for a forwarder. Its ports stay closed, because
// its policies are not enforced yet.
func (r *registry) createForwarder(ep identity.Endpoint) (identity.Endpoint, error) {
	used := map[int]bool{0: true}
	for _, other := range r.byID {
		used[other.Forwarder] = true
	}
	for ep.Forwarder = 0; used[ep.Forwarder]; {
		ep.Forwarder++
	}
	if ep.Forwarder > identity.MaxForwarders {
		return ep, api.Conflict("this node already forwards to %d backends, which is the limit", identity.MaxForwarders)
	}
	if err := r.forwardAddresses(&ep); err != nil {
		return ep, err
	}
	ep.State = identity.EndpointNotReady
	ep.Forwards = nil
	ep.MTU, ep.HostLink, ep.Interface = r.cfg.Node.MTU, hostLink(ep.ID()), datapath.DefaultPodInterface
	ep.NetNS = filepath.Join(r.cfg.NamespaceDir, strconv.Itoa(ep.Forwarder))
	// The number's last owner may have left its interface.
	err := errors.Join(host.DeleteForwarder(ep), datapath.PinNamespace(ep.NetNS), r.cfg.forwarderFirewall().Ensure())
	var link datapath.PodLink
	if err == nil {
		link, err = kernelLinks{}.Create(ep)
	}
	if err == nil {
		err = host.SetForwarder(ep)
	}
	if err != nil {
		return ep, errors.Join(err, r.deleteLinks(ep))
	}
	return withLink(ep, link), nil
}

func (r *registry) updateForwarder(want identity.Endpoint) (identity.Endpoint, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old, ok := r.byID[want.ID()]
	if !ok || !isForwarder(old) {
		return want, api.Unavailable("endpoint %s was deleted concurrently", want.ID())
	}
	ep := old
	ep.State = want.State
	ep.Serves = slices.Clone(want.Serves)
	ep.Forwards = slices.Clone(want.Forwards)
	var err error
	if !r.forwarding[ep.ID()] || !slices.Equal(ep.Forwards, old.Forwards) {
		if err = host.SetForwarder(ep); err != nil {
			ep.State = identity.EndpointNotReady
		}
		r.forwarding[ep.ID()] = err == nil
	}
	if ep.State == old.State && slices.Equal(ep.Serves, old.Serves) && slices.Equal(ep.Forwards, old.Forwards) {
		return ep, err
	}
	return ep, errors.Join(err, r.put(ep))
}

// deleteLinks deletes the kernel state of an endpoint that is not in byID. The
// caller must hold mu.
func (r *registry) deleteLinks(ep identity.Endpoint) error {
	if !isForwarder(ep) {
		return r.links.Delete(ep.HostLink)
	}
	delete(r.forwarding, ep.ID())
	err := errors.Join(kernelLinks{}.Delete(ep.HostLink), host.DeleteForwarder(ep), datapath.UnpinNamespace(ep.NetNS))
	if _, others := r.byKind(); len(others) == 0 {
		err = errors.Join(err, r.cfg.forwarderFirewall().Remove())
	}
	return err
}

// keepForwarders repairs the forwarders' state in the node's namespace.
func keepForwarders(forwarders []identity.Endpoint, firewall host.ForwarderFirewall, repair Repair) error {
	if len(forwarders) > 0 && !firewall.Installed() {
		repair("firewall", "the nftables rules for forwarded backends", firewall.Ensure)
	}
	for _, ep := range forwarders {
		if !host.ForwarderIsIntact(ep) {
			repair("link", "the forwarding interface of "+ep.ID(), func() error { return host.SetForwarder(ep) })
		}
	}
	return kernelLinks{}.Keep(forwarders, repair)
}

// pruneForwarders deletes the namespaces, and the file, of forwarders that were not
// restored. The caller must hold mu.
func (r *registry) pruneForwarders() error {
	keep := map[string]bool{}
	_, forwarders := r.byKind()
	for _, ep := range forwarders {
		keep[ep.NetNS] = true
	}
	err := datapath.PruneNamespaces(r.cfg.NamespaceDir, keep)
	if len(forwarders) == 0 {
		err = errors.Join(err, statefile.Remove(r.cfg.forwardersFile()))
	}
	return err
}
