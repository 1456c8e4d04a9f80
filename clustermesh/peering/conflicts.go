package peering

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
)

// side is a cluster's description of itself during a connect. Both clusters
// check the two sides for conflicts before anything is written.
type side struct {
	protocol  uint32
	mesh      string
	info      identity.ClusterInfo
	peers     []knownPeer
	authority pki.Fingerprint
	pem       []byte // CA certificate
	store     []string
	endpoints []string
	ring      []byte   // the SHA-256 of the first gossip key
	requires  []string // capabilities
	// restricted is as in the message Side.
	restricted bool
	exposure   Exposure
	// storeNames is set by [side.on].
	storeNames []string
	// path and leads are a joiner's, and as in the message Side.
	path  PathChoice
	leads bool
	// mergeID is a joiner's, and as in the message Side.
	mergeID string
	// hub is that of the token. It is not sent: each cluster sets it on both sides.
	hub string
}

// knownPeer is a cluster for which a side has a peer record.
type knownPeer struct {
	info        identity.ClusterInfo
	state       State
	since       time.Time
	replaceable bool
	introduced  bool // it may be introduced
	authority   pki.Fingerprint
	byTransit   bool
	hub         string // known only on the side that has the record
	declared    bool
	// aliasIDs has the alias IDs in the record, or zeros. Only the side that has the
	// record knows them. info has the peer's real ID.
	aliasIDs  [2]identity.ClusterID
	endpoints []string // known only on the side that has the record, and only on the direct path
}

// joiningTTL is how long a peer may stay Joining before its record may be
// replaced.
const joiningTTL = 2 * time.Minute

// replaceable reports whether a new connection may replace a record without a
// disconnect.
func replaceable(p Peer, now time.Time) bool {
	if p.State == Left || (p.State == Joining && now.Sub(p.Since) > joiningTTL) || now.After(p.UserExpires) {
		return true
	}
	cert, err := pki.ParseCert([]byte(p.Cert))
	return err != nil || now.After(cert.NotAfter)
}

// conflicts returns every obstacle to joining, one sentence each, for the user
// at the joiner.
//
// The wording is part of the protocol. The joiner compares its sentences with
// the issuer's, which may run another release, to drop duplicates and those that a
// merge resolves.
func conflicts(joiner, issuer side) (all []string) {
	ours := joiner.info.Name
	theirs := issuer.info.Name
	if joiner.protocol != issuer.protocol {
		return []string{protocolConflict(ours, joiner.protocol, theirs, issuer.protocol)}
	}
	if joiner.authority == issuer.authority {
		return []string{sameAuthority(ours, theirs)}
	}
	if joiner.mesh != issuer.mesh {
		all = append(all, fmt.Sprintf(
			"cluster %s is of mesh %s and cluster %s of mesh %s: give both the same gossip.mesh",
			ours, joiner.mesh, theirs, issuer.mesh))
	}
	all = append(all, nameConflicts(joiner, issuer)...)
	if obstacle := pathObstacle(joiner, issuer, joiner.path); obstacle != "" {
		all = append(all, obstacle)
	}
	if !joiner.path.path().Indirect() {
		all = append(all, nodeConflicts(joiner, issuer)...)
	}
	all = append(all, familyConflicts(joiner, issuer)...)
	all = append(all, capabilityConflicts(joiner, issuer)...)
	return append(all, meshConflicts(joiner, issuer)...)
}

func sameAuthority(joiner, issuer string) string {
	if joiner == issuer {
		return fmt.Sprintf(
			"the token is of this very cluster, %s: run connect in the cluster that is to be joined with it", joiner)
	}
	return fmt.Sprintf("clusters %s and %s have the same certificate authority, "+
		"so each could take itself for the other: give one of them another",
		joiner, issuer)
}

func protocolConflict(joiner string, protocol uint32, issuer string, of uint32) string {
	older := joiner
	if protocol > of {
		older = issuer
	}
	return fmt.Sprintf(
		"cluster %s speaks version %d of the peering protocol and cluster %s version %d: update Causeway in %s",
		joiner, protocol, issuer, of, older)
}

func nameConflicts(joiner, issuer side) (all []string) {
	ours := joiner.info.Name
	theirs := issuer.info.Name
	if ours == theirs {
		return []string{fmt.Sprintf("both clusters are called %s: give one of them another cluster.name", ours)}
	}
	here, connectedHere := joiner.peer(theirs)
	there, connectedThere := issuer.peer(ours)
	switch {
	case connectedHere && !here.replaceable && here.authority != issuer.authority && here.declared:
		all = append(all, fmt.Sprintf("this cluster has another peer called %s: if that one was rebuilt, %s",
			theirs, howToReplace(theirs, here.authority)))
	case connectedHere && !here.replaceable && here.authority != issuer.authority:
		all = append(all, fmt.Sprintf("this cluster has another peer called %s: if that one was built anew, "+
			"disconnect first, with clustermesh disconnect %[1]s", theirs))
	case connectedHere && !here.replaceable:
		all = append(all, alreadyConnected(here))
	case connectedThere && !there.replaceable && there.authority != joiner.authority && there.declared:
		all = append(all, fmt.Sprintf("cluster %s is connected with another cluster called %s: "+
			"give this one another cluster.name or, if it was rebuilt, %s in %[1]s",
			theirs, ours, howToReplace(ours, there.authority)))
	case connectedThere && !there.replaceable && there.authority != joiner.authority:
		all = append(all, fmt.Sprintf("cluster %s is connected with another cluster called %s: "+
			"give this one another cluster.name, or run in %s: clustermesh disconnect %s",
			theirs, ours, theirs, ours))
	}
	// Otherwise the issuer's record is of a connection that this cluster ended
	// without the issuer's knowledge. The CA's signature proves that it is the
	// same cluster.
	return all
}

func alreadyConnected(k knownPeer) string {
	with := k.info.Name
	if k.state == Joining {
		return fmt.Sprintf("this cluster is being connected with %s since %s: wait for that, or try again %s later",
			with, formatTime(k.since), joiningTTL)
	}
	return fmt.Sprintf("already connected with %s since %s: disconnect first, with %s",
		with, formatTime(k.since), k.disconnectCommand())
}

// idsClash reports whether either cluster has the ID of the other, or of one of its peers.
func idsClash(joiner, issuer side) bool {
	taken := func(of, at side) bool {
		return slices.ContainsFunc(at.others(of), func(c identity.ClusterInfo) bool { return c.ID == of.info.ID })
	}
	return taken(joiner, issuer) || taken(issuer, joiner)
}

// freeID returns the smallest ID unused on both sides, or 0 if there is none.
func freeID(joiner, issuer side) identity.ClusterID {
	taken := map[int]bool{}
	for _, c := range slices.Concat(joiner.others(side{}), issuer.others(side{})) {
		taken[int(c.ID)] = true
	}
	for _, k := range slices.Concat(joiner.peers, issuer.peers) {
		taken[int(k.aliasIDs[0])], taken[int(k.aliasIDs[1])] = true, true
	}
	for id := 1; id <= 255; id++ {
		if !taken[id] {
			return identity.ClusterID(id)
		}
	}
	return 0
}

// nodesAreUnique states the requirement of the direct path that aliases do not
// remove.
const nodesAreUnique = "pod and service ranges may overlap, but nodes' own addresses have to be unique in the mesh"

// nodeConflicts checks the node addresses that both sides list. A large cluster
// lists only some, and agents reject the other conflicting nodes when they read
// their entries.
func nodeConflicts(joiner, issuer side) (all []string) {
	for _, at := range joiner.endpoints {
		if slices.Contains(issuer.endpoints, at) {
			return []string{fmt.Sprintf(
				"both %s and %s have a node at %s: %s, so give the nodes of one cluster another network",
				joiner.info.Name, issuer.info.Name, at, nodesAreUnique)}
		}
	}
	if at, ok := sharedNode(joiner.exposure, issuer.exposure); ok {
		return []string{fmt.Sprintf(
			"both %s and %s have a node at %s: %s, so give the nodes of one cluster another network",
			joiner.info.Name, issuer.info.Name, at, nodesAreUnique)}
	}
	for _, pair := range [][2]side{{joiner, issuer}, {issuer, joiner}} {
		all = append(all, predecessors(pair[0], pair[1])...)
		nodes := addressesOf(pair[0].endpoints)
		for _, r := range ranges(pair[1].info) {
			if pair[1].info.ByAddress() && slices.Contains(pair[1].info.PodCIDRs, r.prefix) {
				continue // its pods share their subnets with other machines
			}
			if i := slices.IndexFunc(nodes, r.prefix.Contains); i >= 0 {
				all = append(all,
					fmt.Sprintf("%s has a node at %s, in %s %s of %s: %s, so give the nodes another network",
						pair[0].info.Name, nodes[i], r.kind, r.prefix, pair[1].info.Name, nodesAreUnique))
			}
		}
	}
	return all
}

// predecessors reports the peers of a side whose machines a newcomer uses.
// Usually the newcomer is such a peer, rebuilt under another name.
func predecessors(newcomer, of side) (all []string) {
	for _, k := range of.peers {
		i := slices.IndexFunc(k.endpoints, func(at string) bool { return slices.Contains(newcomer.endpoints, at) })
		if i >= 0 && k.state != Left && k.info.Name != newcomer.info.Name {
			all = append(all, fmt.Sprintf("%s has a node at %s, where %s knows its peer %s: if %[4]s is gone, "+
				"run in %[3]s: %[5]s; otherwise %[6]s",
				newcomer.info.Name, k.endpoints[i], of.info.Name, k.info.Name, k.disconnectCommand(), nodesAreUnique))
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

func capabilityConflicts(joiner, issuer side) (all []string) {
	for _, pair := range [][2]side{{joiner, issuer}, {issuer, joiner}} {
		needs := pair[0]
		has := pair[1]
		for _, capability := range needs.requires {
			if !slices.Contains(has.info.Capabilities, capability) {
				all = append(all, fmt.Sprintf(
					"cluster %s lacks %s, which cluster %s needs of its peers: update or configure all nodes of %s",
					has.info.Name, capability, needs.info.Name, has.info.Name))
			}
		}
	}
	return all
}

// meshConflicts rejects connecting two meshes that have different gossip keys. A
// merge resolves that before it joins, and [withoutMeshAdvice] replaces these
// sentences otherwise, unless the joiner leads. They still identify the conflict
// in an issuer's response.
func meshConflicts(joiner, issuer side) (all []string) {
	if joiner.leads {
		if len(issuer.others(joiner)) > 1 {
			return []string{fmt.Sprintf("cluster %s has peers, so it cannot join the mesh of %s",
				issuer.info.Name, joiner.info.Name)}
		}
		return nil
	}
	if len(joiner.ring) > 0 && slices.Equal(joiner.ring, issuer.ring) {
		return nil // already in the same mesh
	}
	for _, p := range joiner.peers {
		known := slices.ContainsFunc(issuer.peers, func(k knownPeer) bool {
			return k.authority == p.authority && k.state != Left
		})
		if p.state == Left || known || p.authority == issuer.authority {
			continue
		}
		ours := joiner.info.Name
		theirs := issuer.info.Name
		if len(issuer.others(joiner)) > 1 {
			return []string{fmt.Sprintf("cluster %s is in a mesh with %s, and %s in another: meshes don't merge, "+
				"so disconnect %s from its peers first, and then connect it",
				ours, p.info.Name, theirs, ours)}
		}
		return []string{fmt.Sprintf(
			"cluster %s is in a mesh with %s already: create the token there, in %s, and run connect in %s instead",
			ours, p.info.Name, ours, theirs)}
	}
	return nil
}

func (s side) peer(name string) (knownPeer, bool) {
	i := slices.IndexFunc(s.peers, func(k knownPeer) bool { return k.info.Name == name })
	if i < 0 {
		return knownPeer{}, false
	}
	return s.peers[i], true
}

// others returns a side's own cluster followed by its peers, except for than
// and those that have left.
func (s side) others(than side) []identity.ClusterInfo {
	all := []identity.ClusterInfo{s.info}
	for _, k := range s.peers {
		if k.state != Left && k.info.Name != than.info.Name {
			all = append(all, k.info)
		}
	}
	return all
}

// formatTime formats a time for display.
func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
