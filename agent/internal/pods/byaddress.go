package pods

import (
	"context"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/internal/validate"
)

// A numbered node has no pod CIDRs. Its pods may have any address, which it
// claims for them; see identity.NextClaim.

// validAddress reports whether a pod on this node may have the address.
func (r *registry) validAddress(a netip.Addr) bool {
	if r.cfg.Node.Numbered() {
		return validate.Address(a) == nil && slices.Contains(r.cfg.Node.Families, identity.FamilyOf(a))
	}
	return r.pools.containing(a) != nil
}

// withClaim returns the endpoint with the timestamp of its claim, which is later
// than every known claim to its addresses.
func (r *registry) withClaim(ep identity.Endpoint) identity.Endpoint {
	if !r.cfg.Node.Numbered() || ep.Claimed != 0 {
		return ep
	}
	t := r.cfg.Tables
	latest := uint64(0)
	for _, a := range ep.Addresses() {
		for _, claim := range t.ClaimsTo(t.DB.ReadTxn(), r.cfg.Node.Cluster, a) {
			latest = max(latest, claim.Claimed)
		}
	}
	ep.Claimed = identity.NextClaim(ep.Created, latest)
	return ep
}

// addPreconfigured connects a pod with the labels, interface and addresses given
// in the request. It is how chained mode works without Kubernetes.
func (p *Pods) addPreconfigured(ctx context.Context, ep identity.Endpoint) (identity.Endpoint, error) {
	if err := checkNetNS(ep.NetNS); err != nil {
		return ep, err
	}
	if err := p.registry.removeStaleOwners(ctx, ep); err != nil {
		return ep, err
	}
	return p.registry.connect(ctx, ep, p.registry.attachLink)
}
