package policies

import (
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/policy"
)

// peerNodesKey starts the keys of the references to other clusters' nodes.
const peerNodesKey = "peers "

// peerNodes returns the nodes of other clusters that a deny rule's selector may match.
func (v view) peerNodes(s policy.Selector) (found []policy.Document) {
	for n := range withPrefix(v, v.Nodes, "") {
		if n.Cluster == v.cluster || !maySelectNode(s, n, v.omissions[n.Cluster] != 0) {
			continue
		}

		addresses := append([]netip.Prefix{hostPrefix(n.Address)}, n.DualAddress().Locals()...)
		if n.AddressAliased {
			for _, alias := range n.AddressAliases() {
				addresses = append(addresses, alias.Local)
			}
		}
		ref := policy.Ref{Cluster: n.Cluster, Kind: policy.KindNode, Name: n.Name}
		found = append(found, policy.Document{Ref: ref, Addresses: addresses})
	}
	return found
}

// maySelectNode matches what a node's entry tells of its labels. hasMore is true in
// Kubernetes, where a node may have any other label.
func maySelectNode(s policy.Selector, n *identity.Node, hasMore bool) bool {
	known := map[string]string{
		policy.ClusterLabel: n.Cluster, policy.NameLabel: n.Name, "kubernetes.io/hostname": n.Name,
		"topology.kubernetes.io/region": n.Locality.Region, "topology.kubernetes.io/zone": n.Locality.Zone,
	}
	if hasMore {
		s = slices.DeleteFunc(slices.Clone(s), func(r policy.Requirement) bool { return known[r.Key] == "" })
	}
	return s.Matches(func(key string) (string, bool) { return known[key], known[key] != "" })
}

// withUnlistedNodes keeps the nodes of peers that have not been read, because the
// kernel still reaches them.
func withUnlistedNodes(found, before []policy.Document, mesh Mesh) []policy.Document {
	unlisted := slices.DeleteFunc(slices.Clone(mesh.Names()), mesh.Settled)
	for _, d := range before {
		same := func(other policy.Document) bool { return other.Ref == d.Ref }
		if slices.Contains(unlisted, d.Cluster) && !slices.ContainsFunc(found, same) {
			found = append(found, d)
		}
	}
	return found
}
