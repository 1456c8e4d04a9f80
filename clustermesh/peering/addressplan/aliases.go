// Package addressplan chooses the addresses at which a cluster reaches a peer's pods
// and Services: their real IPs where those are free, and aliases from a pool otherwise.
// It does no I/O.
//
// Describe what is in use in a [Plan], and call [Plan.Assign].
//
// Aliases avoid all clusters' CIDRs, node IPs and tunnel addresses, masquerade.exclude, and
// the nodes' routes and connections. If a connected peer's pods get their first alias, their
// traffic is dropped for some seconds. A node that later gets a subnet in a peer's real CIDR
// does not serve the peer's cluster IPs there.
package addressplan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/internal/iprange"
	"causeway/internal/version"
)

// maxAliases limits one peer's aliases, so that ever-growing CIDRs cannot fill
// its record.
const maxAliases = 64

// Network is a CIDR in use outside the mesh.
type Network struct {
	Range netip.Prefix
	// Use describes how the CIDR is used, such as by a route on a node's
	// interface.
	Use string
	// Via is the next hop of a route, unless that is a default gateway.
	Via netip.Addr `json:",omitzero"`
	// Pods marks a route of Cilium's ClusterMesh, or one to the peer's own node. A peer's
	// real IPs may overlap it, but no alias.
	Pods bool `json:",omitempty"`
	// Attached marks a network of a joined host. No CIDR of a peer may hide it, on any path.
	Attached bool `json:",omitempty"`
	// Assumed marks a CIDR that is meant for several networks, such as one that is exempt
	// from masquerading. It may well include the pods of a peer on the direct path.
	Assumed bool `json:",omitempty"`
	// Reached marks an address that only a connection has shown.
	Reached bool `json:",omitempty"`
}

// Plan describes the addresses in use in this cluster, apart from those
// of the peer that needs aliases.
type Plan struct {
	Self identity.ClusterInfo
	// Others are the other peers.
	Others []records.Peer
	// Pool holds the CIDRs for aliases. No alias may overlap one of networks.
	Pool     []netip.Prefix
	Networks []Network
	// Local is the subset of networks that this cluster uses.
	Local []Network
	// Machines has IPs of the peer's nodes.
	Machines []netip.Addr
}

// recognizeRoutes finds the routes by which a flat network already leads to a peer's pods
// and Services. Neither they nor the connections that took them show another network.
func (p *Plan) recognizeRoutes(peer records.Peer, now identity.ClusterInfo) {
	if peer.Path.Indirect() {
		return
	}

	// A machine that also leads elsewhere is a router, whatever the peer calls it.
	isNode := map[netip.Addr]bool{}
	for _, a := range p.Machines {
		isNode[a] = true
	}
	cidrs := slices.Concat(now.Ranges(), now.DeclaredCIDRs)
	for _, n := range p.Local {
		if !iprange.AnyContains(cidrs, n.Range) {
			delete(isNode, n.Via)
		}
	}

	var routes []netip.Prefix
	p.Local = slices.Clone(p.Local)
	for i, n := range p.Local {
		if isNode[n.Via] {
			p.Local[i].Pods = true
			routes = append(routes, n.Range)
		}
	}
	p.Local = slices.DeleteFunc(p.Local, func(n Network) bool { return n.Reached && iprange.AnyContains(routes, n.Range) })
}

// obstacle returns why a part of a peer's CIDRs may contain addresses that this cluster uses
// outside the mesh, or "". The part that an existing connection already has stays as it is.
func (p *Plan) obstacle(before records.Peer, part netip.Prefix) string {
	accepted := before.Cluster.Ranges()
	switch known := records.OverlapsAny(part, accepted); {
	case known && before.State == records.Connected:
		return ""
	case !known && len(accepted) > 0:
		return "was added after the clusters connected"
	}

	for _, n := range p.Local {
		if n.Range.Overlaps(part) && (before.Path.Indirect() || !(n.Pods || n.Assumed)) {
			return fmt.Sprintf("overlaps %s (%s)", n.Range, n.Use)
		}
	}
	if p.isOfInternet(part) {
		return "is public"
	}
	return ""
}

// isOfInternet reports whether a peer's CIDR is public, and not known to have its pods.
func (p *Plan) isOfInternet(cidr netip.Prefix) bool {
	return IsPublic(cidr) && !slices.ContainsFunc(p.Local, func(n Network) bool { return n.Pods && n.Range.Overlaps(cidr) })
}

// taken returns the CIDRs used locally by this cluster, its hosts and the other peers.
func (p *Plan) taken() []netip.Prefix {
	all := p.Self.Ranges()
	for _, other := range p.Others {
		all = append(all, other.LocalRanges()...)
	}
	for _, n := range p.Local {
		if n.Attached {
			all = append(all, n.Range)
		}
	}
	return all
}

// Choose returns the aliases for a peer whose current CIDRs are in now.
// Existing aliases are kept, unless this cluster's own CIDRs have grown over
// them. A CIDR needs an alias if it is taken, if it has an obstacle, or
// if either cluster is routed by address and it has no real IPs.
func (p *Plan) Choose(before records.Peer, now identity.ClusterInfo) (aliases identity.Aliases, err error) {
	taken := p.taken()
	always := p.Self.AliasesAll(now)
	limit := maxAliases
	if now.ByAddress() {
		limit += identity.MaxPodRanges
	}
	for _, a := range before.Aliases {
		needsAlias := !a.Local.IsValid() && records.OverlapsAny(a.Real, now.PodCIDRs)
		// A discovered CIDR is missing only after an etcd restore, and will
		// return.
		if (now.ByAddress() || records.OverlapsAny(a.Real, now.Ranges())) &&
			!records.OverlapsAny(a.Local, taken) && !needsAlias {
			aliases = append(aliases, a)
			taken = append(taken, a.Local)
		}
	}
	aliased := aliases.RealRanges()
	avoided := slices.Concat(now.Ranges(), before.RealIPs.Reserved(), p.tunnelRanges(now))
	if before.RealIPs.Preferred {
		now = before.RealIPs.Aliased(now)
	}
	for i, whole := range now.Ranges() {
		for _, part := range identity.SplitRange(whole, slices.Concat(aliased, before.Cluster.Ranges())) {
			if records.OverlapsAny(part, aliased) ||
				(!always && !records.OverlapsAny(part, taken) && p.obstacle(before, part) == "") {
				continue
			}
			local, err := p.allocate(now, part, i < len(now.PodCIDRs), slices.Concat(taken, avoided))
			if err != nil {
				return nil, err
			}
			aliases = append(aliases, identity.Alias{Real: part, Local: local})
			taken = append(taken, local)
			if len(aliases) > limit {
				return nil, fmt.Errorf(
					"cluster %s would need more than %d aliases: disconnect and reconnect it to get one alias per CIDR",
					now.Name, limit)
			}
		}
	}
	return aliases, nil
}

// tunnelRanges returns the CIDRs of the tunnel addresses that may be in the pool.
func (p *Plan) tunnelRanges(peer identity.ClusterInfo) []netip.Prefix {
	pods := slices.Concat(p.Self.PodCIDRs, peer.PodCIDRs)
	for _, other := range p.Others {
		pods = append(pods, other.Cluster.PodCIDRs...)
	}
	return identity.ChainedTunnelRanges(pods)
}

// wideServices is the prefix length below which an IPv4 service CIDR gets an
// alias only if as much space remains afterwards. kubeadm's default is a /12,
// and a few of those would leave no space for pods. Clients reach a global
// service at its local cluster IP anyway.
const wideServices = 16

// allocate allocates an alias for one of a cluster's CIDRs.
func (p *Plan) allocate(
	of identity.ClusterInfo, real netip.Prefix, pods bool, taken []netip.Prefix,
) (netip.Prefix, error) {
	local := p.Free(real, taken)
	if !pods && real.Addr().Is4() && real.Bits() < wideServices {
		if !p.Free(real, append(taken, local)).IsValid() {
			return netip.Prefix{}, nil
		}
	}
	if !local.IsValid() {
		return local, p.poolExhausted(of.Name, real)
	}
	return local, nil
}

// Free returns the pool's first free CIDR with the family and size of like, or
// an invalid prefix if there is none.
func (p *Plan) Free(like netip.Prefix, taken []netip.Prefix) netip.Prefix {
	taken = slices.Concat(taken, identity.MeshTunnelRanges)
	for _, n := range p.Networks {
		taken = append(taken, n.Range)
	}
	for _, pool := range p.Pool {
		if pool.Addr().Is4() != like.Addr().Is4() {
			continue
		}
		for _, part := range identity.SplitRange(pool, taken) {
			if part.Bits() <= like.Bits() && !records.OverlapsAny(part, taken) {
				return netip.PrefixFrom(part.Addr(), like.Bits())
			}
		}
	}
	return netip.Prefix{}
}

// poolExhausted returns the error for a full pool, naming networks outside the mesh
// that occupy it.
func (p *Plan) poolExhausted(cluster string, real netip.Prefix) error {
	pool := slices.DeleteFunc(slices.Clone(p.Pool), func(q netip.Prefix) bool {
		return q.Addr().Is4() != real.Addr().Is4()
	})
	networks := slices.DeleteFunc(slices.Clone(p.Networks),
		func(n Network) bool { return !records.OverlapsAny(n.Range, pool) })
	slices.SortStableFunc(networks, func(a, b Network) int { return cmp.Compare(a.Range.Bits(), b.Range.Bits()) })
	var uses strings.Builder
	for _, n := range networks[:min(len(networks), 2)] {
		fmt.Fprintf(&uses, ", and %s is in use (%s)", n.Range, n.Use)
	}
	if slices.Equal(p.Pool, PoolBeside06) {
		uses.WriteString("; it grows once no agent of " + p.Self.Name + " runs " + version.Previous)
	}
	return fmt.Errorf("%s has no free /%d for the alias of %s's %s: "+
		"add an unused CIDR to peering.aliases of %[1]s (%[7]v); the pool is %[5]v%[6]s",
		p.Self.Name, real.Bits(), cluster, real, pool, uses.String(), helmvalues.Option("aliases", ""))
}
