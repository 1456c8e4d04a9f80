package pods

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/api"
)

// In chained mode (cluster.chained), an endpoint uses the interface and
// addresses that another CNI plugin has created. That plugin also removes them.

// addChained connects a pod to which another plugin has already given an
// interface and addresses. It is idempotent for the same sandbox and addresses.
func (s *sandboxes) addChained(ctx context.Context, ep identity.Endpoint) (identity.Endpoint, error) {
	old, err := s.existing(ep)
	switch {
	case err != nil:
		return ep, err
	case old.Sandbox == ep.Sandbox && slices.Equal(old.Addresses(), ep.Addresses()):
		return s.addExisting(ctx, old, ep)
	}
	if ep, err = s.replacePrevious(ctx, old, ep); err != nil {
		return ep, err
	}
	if err := s.registry.removeStaleOwners(ctx, ep); err != nil {
		return ep, err
	}
	attached, err := s.connectPod(ctx, ep, s.registry.attachLink)
	admit := s.registry.cfg.AdmitUnattached
	if admit == nil || !errors.Is(err, errNoIdentity) || errors.Is(err, identity.ErrExhausted) || ctx.Err() != nil {
		return attached, err
	}
	if reason := admit(ctx, ep); reason != nil {
		return ep, api.Unavailable("pod %s waits, because %w: %w", ep.ID(), reason, err)
	}
	return ep, api.Unattached("pod %s starts unattached: %w", ep.ID(), err)
}

// chainedLinks finds pods' interfaces, but never modifies them.
type chainedLinks struct{}

func (chainedLinks) Create(ep identity.Endpoint) (datapath.PodLink, error) {
	return datapath.FindChainedLink(ep.NetNS, ep.Interface)
}

func (chainedLinks) Find(hostLink string) (datapath.PodLink, bool, error) {
	return datapath.ChainedLinkExists(hostLink)
}

func (chainedLinks) Repair(identity.Endpoint) error { return nil }

func (chainedLinks) Delete(string) error { return nil }

// Keep does nothing, because the primary CNI plugin manages the interfaces.
func (chainedLinks) Keep([]identity.Endpoint, Repair) error { return nil }

// isDifferentLink reports whether link has the name of an endpoint's interface
// but is a different one. A different MAC alone proves nothing: systemd-udevd
// changes the MAC of another plugin's interface a few milliseconds after its
// creation.
func isDifferentLink(link datapath.PodLink, ep identity.Endpoint) bool {
	return link.HostMAC != ep.HostMAC && link.IfIndex != ep.IfIndex
}

// withLink returns ep with the details of its interface.
func withLink(ep identity.Endpoint, link datapath.PodLink) identity.Endpoint {
	ep.IfIndex = link.IfIndex
	ep.HostMAC = link.HostMAC
	ep.MAC = link.MAC
	if ep.Chained {
		ep.HostLink = link.Name
		ep.MTU = link.MTU
	}
	return ep
}

// setAssignedAddresses sets the addresses that another plugin has assigned to a
// pod, at most one per family.
func setAssignedAddresses(ep *identity.Endpoint, assigned []netip.Addr) error {
	assigned = slices.SortedFunc(slices.Values(assigned), netip.Addr.Compare) // IPv4 before IPv6
	if len(assigned) > 2 || (len(assigned) == 2 && assigned[0].Is4() == assigned[1].Is4()) {
		return api.Invalid("addresses %s: want one address, or one IPv4 and one IPv6 address", joinAddresses(assigned))
	}
	ep.Chained = true
	ep.Address = assigned[0]
	if len(assigned) == 2 {
		ep.Address6 = assigned[1]
	}
	return nil
}

// checkChained rejects a pod that does not match the cluster's mode, or has an
// address that this node cannot have.
func (r *registry) checkChained(ep identity.Endpoint) error {
	switch {
	case r.cfg.Node.Chained && !ep.Chained:
		return api.Unsupported("this cluster is in chained mode (cluster.chained in the agent configuration), " +
			"so Causeway does not create pod interfaces: " +
			"list its plugin after the primary CNI plugin, with \"chained\": true")
	case ep.Chained && ep.Sandbox == "" && (r.cfg.Kubernetes != nil || !r.cfg.Node.Chained):
		return api.Invalid("addresses require a sandbox: only pods set up by another CNI plugin have their own")
	case !r.cfg.Node.Chained && ep.Chained:
		return api.Unsupported("this cluster is in CNI mode, so Causeway does not adopt pods from another CNI " +
			"plugin: set cluster.chained in the agent configuration, " +
			"or remove \"chained\" from the plugin configuration")
	}
	for _, a := range ep.Addresses() {
		switch {
		case !ep.Chained || r.validAddress(a):
		case r.cfg.Node.Numbered():
			return api.Invalid(
				"pod %s has address %s, which is reserved or in an IP family that cluster.serviceCIDRs does not have",
				ep.ID(), a)
		default:
			return api.Invalid("pod %s has address %s, which is outside this node's pod CIDRs and unreachable from "+
				"other clusters: configure the primary CNI plugin to allocate from node.podCIDRs (by default, "+
				"the Node's CIDRs)", ep.ID(), a)
		}
	}
	return nil
}

// removeStaleOwners removes the endpoints whose addresses the other plugin has
// reassigned to ep. Those pods were deleted without notice.
func (r *registry) removeStaleOwners(ctx context.Context, ep identity.Endpoint) error {
	r.mu.Lock()
	holders := r.addressOwners(ep.Addresses())
	err := r.contested.defend(holders, ep)
	r.mu.Unlock()
	if err != nil {
		return err
	}
	var errs []error
	for _, other := range holders {
		if other.ID() == ep.ID() {
			continue
		}
		r.cfg.Log.Info("removed a stale pod whose address was reassigned", "endpoint", other.ID(), "now", ep.ID())
		errs = append(errs, r.deleteSandbox(ctx, other.ID(), other.Sandbox))
	}
	return errors.Join(errs...)
}

// addressOwners returns the endpoints that have any of the addresses. The caller
// must hold mu.
func (r *registry) addressOwners(addresses []netip.Addr) (holders []identity.Endpoint) {
	for _, ep := range r.byID {
		if slices.ContainsFunc(ep.Addresses(), func(a netip.Addr) bool { return slices.Contains(addresses, a) }) {
			holders = append(holders, ep)
		}
	}
	return holders
}
