package policies

import (
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/policy"
)

// podCIDRs returns the pod CIDRs of all nodes in the mesh, with aliases applied.
func (v view) podCIDRs() (all []netip.Prefix) {
	for n := range withPrefix(v, v.Nodes, "") {
		for _, cidr := range n.PodCIDRs {
			all = append(all, cidr.Masked())
		}
	}
	return all
}

// updatePodCIDRs updates the kernel after nodes were added or removed.
func (k *kernelSync) updatePodCIDRs(v view) {
	if k.index == nil {
		return
	}
	cidrs := k.wantedPodCIDRs(v)
	if slices.Equal(cidrs, k.podCIDRs) {
		return
	}
	k.podCIDRs = cidrs
	if err := k.maps.PutPodCIDRs(k.index, cidrs, k.keepPeer); err != nil {
		k.problems[""] = "no ipBlock allows some pods at L7 Services: " + err.Error()
	}
}

// sourceRange returns policy.End.Within for a client that the kernel has seen,
// as source_is_hidden in datapath/bpf/lib/policy_conntrack.h decides.
func (v view) sourceRange(client *policy.End) netip.Prefix {
	a := client.Address
	clusters := v.clusters()
	for bits := a.BitLen(); bits > 0; bits-- {
		prefix := netip.PrefixFrom(a, bits).Masked()
		if prefix.Addr() != a && prefix.Addr().Next() != a {
			break
		}
		for _, cluster := range clusters {
			switch row, ok := get(v, v.Addresses, identity.Address{Cluster: cluster, Prefix: prefix}); {
			case !ok:
			case row.Identity == identity.Unknown && client.Kind == policy.Pod && !prefix.IsSingleIP():
				return prefix
			case row.Identity == identity.Unknown, row.Identity == identity.Host && client.Kind == policy.World:
				return policy.Anywhere(a)
			default:
				return netip.Prefix{}
			}
		}
	}
	return netip.Prefix{}
}
