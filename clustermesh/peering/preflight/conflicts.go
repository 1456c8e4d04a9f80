package preflight

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// Conflicts returns every obstacle to joining, one sentence each, for the user
// at the joiner.
//
// The wording is part of the protocol. The joiner compares its sentences with
// the issuer's, which may run another release, to drop duplicates and those that a
// merge resolves.
func Conflicts(joiner, issuer Side) (all []string) {
	ours := joiner.Info.Name
	theirs := issuer.Info.Name
	if joiner.Protocol != issuer.Protocol {
		return []string{ProtocolConflict(ours, joiner.Protocol, theirs, issuer.Protocol)}
	}
	if joiner.Authority == issuer.Authority {
		return []string{SameAuthority(ours, theirs)}
	}
	if joiner.Mesh != issuer.Mesh {
		all = append(all, fmt.Sprintf(
			"cluster %s is of mesh %s and cluster %s of mesh %s: give both the same gossip.mesh",
			ours, joiner.Mesh, theirs, issuer.Mesh))
	}
	all = append(all, nameConflicts(joiner, issuer)...)
	if obstacle := PathObstacle(joiner, issuer, joiner.Path); obstacle != "" {
		all = append(all, obstacle)
	}
	if !joiner.Path.Path().Indirect() {
		all = append(all, NodeConflicts(joiner, issuer)...)
	}
	all = append(all, familyConflicts(joiner, issuer)...)
	all = append(all, capabilityConflicts(joiner, issuer)...)
	return append(all, MeshConflicts(joiner, issuer)...)
}

func SameAuthority(joiner, issuer string) string {
	if joiner == issuer {
		return fmt.Sprintf(
			"the token is of this very cluster, %s: run connect in the cluster that is to be joined with it", joiner)
	}
	return fmt.Sprintf("clusters %s and %s have the same certificate authority, "+
		"so each could take itself for the other: give one of them another",
		joiner, issuer)
}

func ProtocolConflict(joiner string, protocol uint32, issuer string, of uint32) string {
	older := joiner
	if protocol > of {
		older = issuer
	}
	return fmt.Sprintf(
		"cluster %s speaks version %d of the peering protocol and cluster %s version %d: update Causeway in %s",
		joiner, protocol, issuer, of, older)
}

func nameConflicts(joiner, issuer Side) (all []string) {
	ours := joiner.Info.Name
	theirs := issuer.Info.Name
	if ours == theirs {
		return []string{fmt.Sprintf("both clusters are called %s: give one of them another cluster.name", ours)}
	}
	here, connectedHere := joiner.Peer(theirs)
	there, connectedThere := issuer.Peer(ours)
	switch {
	case connectedHere && !here.Replaceable && here.Authority != issuer.Authority && here.Declared:
		all = append(all, fmt.Sprintf("this cluster has another peer called %s: if that one was rebuilt, %s",
			theirs, records.HowToReplace(theirs, here.Authority)))
	case connectedHere && !here.Replaceable && here.Authority != issuer.Authority:
		all = append(all, fmt.Sprintf("this cluster has another peer called %s: if that one was built anew, "+
			"disconnect first, with clustermesh disconnect %[1]s", theirs))
	case connectedHere && !here.Replaceable:
		all = append(all, alreadyConnected(here))
	case connectedThere && !there.Replaceable && there.Authority != joiner.Authority && there.Declared:
		all = append(all, fmt.Sprintf("cluster %s is connected with another cluster called %s: "+
			"give this one another cluster.name or, if it was rebuilt, %s in %[1]s",
			theirs, ours, records.HowToReplace(ours, there.Authority)))
	case connectedThere && !there.Replaceable && there.Authority != joiner.Authority:
		all = append(all, fmt.Sprintf("cluster %s is connected with another cluster called %s: "+
			"give this one another cluster.name, or run in %s: clustermesh disconnect %s",
			theirs, ours, theirs, ours))
	}
	// Otherwise the issuer's record is of a connection that this cluster ended
	// without the issuer's knowledge. The CA's signature proves that it is the
	// same cluster.
	return all
}

func alreadyConnected(k KnownPeer) string {
	with := k.Info.Name
	if k.State == records.Joining {
		return fmt.Sprintf("this cluster is being connected with %s since %s: wait for that, or try again %s later",
			with, records.FormatTime(k.Since), records.JoiningTTL)
	}
	return fmt.Sprintf("already connected with %s since %s: disconnect first, with %s",
		with, records.FormatTime(k.Since), k.disconnectCommand())
}

// IDsClash reports whether either cluster has the ID of the other, or of one of its peers.
func IDsClash(joiner, issuer Side) bool {
	taken := func(of, at Side) bool {
		return slices.ContainsFunc(at.Others(of), func(c identity.ClusterInfo) bool { return c.ID == of.Info.ID })
	}
	return taken(joiner, issuer) || taken(issuer, joiner)
}

// FreeID returns the smallest ID unused on both sides, or 0 if there is none.
func FreeID(joiner, issuer Side) identity.ClusterID {
	taken := map[int]bool{}
	for _, c := range slices.Concat(joiner.Others(Side{}), issuer.Others(Side{})) {
		taken[int(c.ID)] = true
	}
	for _, k := range slices.Concat(joiner.Peers, issuer.Peers) {
		taken[int(k.AliasIDs[0])], taken[int(k.AliasIDs[1])] = true, true
	}
	for id := 1; id <= 255; id++ {
		if !taken[id] {
			return identity.ClusterID(id)
		}
	}
	return 0
}

// NodesAreUnique states the requirement of the direct path that aliases do not
// remove.
const NodesAreUnique = "pod and service ranges may overlap, but nodes' own addresses have to be unique in the mesh"

// NodeConflicts checks the node addresses that both sides list. A large cluster
// lists only some, and agents reject the other conflicting nodes when they read
// their entries.
func NodeConflicts(joiner, issuer Side) (all []string) {
	for _, at := range joiner.Endpoints {
		if slices.Contains(issuer.Endpoints, at) {
			return []string{fmt.Sprintf(
				"both %s and %s have a node at %s: %s, so give the nodes of one cluster another network",
				joiner.Info.Name, issuer.Info.Name, at, NodesAreUnique)}
		}
	}
	if at, ok := sharedNode(joiner.Exposure, issuer.Exposure); ok {
		return []string{fmt.Sprintf(
			"both %s and %s have a node at %s: %s, so give the nodes of one cluster another network",
			joiner.Info.Name, issuer.Info.Name, at, NodesAreUnique)}
	}
	for _, pair := range [][2]Side{{joiner, issuer}, {issuer, joiner}} {
		all = append(all, predecessors(pair[0], pair[1])...)
		nodes := hostport.IPs(pair[0].Endpoints)
		for _, r := range ranges(pair[1].Info) {
			if pair[1].Info.ByAddress() && slices.Contains(pair[1].Info.PodCIDRs, r.prefix) {
				continue // its pods share their subnets with other machines
			}
			if i := slices.IndexFunc(nodes, r.prefix.Contains); i >= 0 {
				all = append(all,
					fmt.Sprintf("%s has a node at %s, in %s %s of %s: %s, so give the nodes another network",
						pair[0].Info.Name, nodes[i], r.kind, r.prefix, pair[1].Info.Name, NodesAreUnique))
			}
		}
	}
	return all
}

// predecessors reports the peers of a side whose machines a newcomer uses.
// Usually the newcomer is such a peer, rebuilt under another name.
func predecessors(newcomer, of Side) (all []string) {
	for _, k := range of.Peers {
		i := slices.IndexFunc(k.Endpoints, func(at string) bool { return slices.Contains(newcomer.Endpoints, at) })
		if i >= 0 && k.State != records.Left && k.Info.Name != newcomer.Info.Name {
			all = append(all, fmt.Sprintf("%s has a node at %s, where %s knows its peer %s: if %[4]s is gone, "+
				"run in %[3]s: %[5]s; otherwise %[6]s",
				newcomer.Info.Name, k.Endpoints[i], of.Info.Name, k.Info.Name, k.disconnectCommand(), NodesAreUnique))
		}
	}
	return all
}

type addressRange struct {
	kind   string
	prefix netip.Prefix
}

func ranges(c identity.ClusterInfo) (all []addressRange) {
	for _, p := range c.PodCIDRs {
		all = append(all, addressRange{"pod CIDR", p})
	}
	for _, p := range c.ServiceCIDRs {
		all = append(all, addressRange{"service CIDR", p})
	}
	return all
}

func capabilityConflicts(joiner, issuer Side) (all []string) {
	for _, pair := range [][2]Side{{joiner, issuer}, {issuer, joiner}} {
		needs := pair[0]
		has := pair[1]
		for _, capability := range needs.Requires {
			if !slices.Contains(has.Info.Capabilities, capability) {
				all = append(all, fmt.Sprintf(
					"cluster %s lacks %s, which cluster %s needs of its peers: update or configure all nodes of %s",
					has.Info.Name, capability, needs.Info.Name, has.Info.Name))
			}
		}
	}
	return all
}

// MeshConflicts rejects connecting two meshes that have different gossip keys. A
// merge resolves that before it joins, and [mergeplan.WithoutMeshAdvice] replaces these
// sentences otherwise, unless the joiner leads. They still identify the conflict
// in an issuer's response.
func MeshConflicts(joiner, issuer Side) (all []string) {
	if joiner.Leads {
		if len(issuer.Others(joiner)) > 1 {
			return []string{fmt.Sprintf("cluster %s has peers, so it cannot join the mesh of %s",
				issuer.Info.Name, joiner.Info.Name)}
		}
		return nil
	}
	if len(joiner.Ring) > 0 && slices.Equal(joiner.Ring, issuer.Ring) {
		return nil // already in the same mesh
	}
	for _, p := range joiner.Peers {
		known := slices.ContainsFunc(issuer.Peers, func(k KnownPeer) bool {
			return k.Authority == p.Authority && k.State != records.Left
		})
		if p.State == records.Left || known || p.Authority == issuer.Authority {
			continue
		}
		ours := joiner.Info.Name
		theirs := issuer.Info.Name
		if len(issuer.Others(joiner)) > 1 {
			return []string{fmt.Sprintf("cluster %s is in a mesh with %s, and %s in another: meshes don't merge, "+
				"so disconnect %s from its peers first, and then connect it",
				ours, p.Info.Name, theirs, ours)}
		}
		return []string{fmt.Sprintf(
			"cluster %s is in a mesh with %s already: create the token there, in %s, and run connect in %s instead",
			ours, p.Info.Name, ours, theirs)}
	}
	return nil
}
