// Package clusterids chooses the IDs by which two clusters know each other; see
// identity.IDAlias. It does no I/O.
package clusterids

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// Space has the IDs that a cluster uses.
type Space struct {
	Name string
	// Own has the cluster's ID, followed by its aliases at peers.
	Own []identity.ClusterID
	// Peers has the local IDs of its peers.
	Peers []identity.ClusterID
}

func (s Space) Uses(id identity.ClusterID) bool {
	return slices.Contains(s.Own, id) || slices.Contains(s.Peers, id)
}

// idAt returns the ID by which another cluster is to know this one, or 0 if none is
// free. It is never except. The real ID is preferred, and then an alias that the
// cluster already has. The search for a new alias starts at a hash of the name, so
// that concurrent connects rarely choose the same, and above 127, away from the IDs
// that people configure and that renumbering assigns.
func (s Space) idAt(other Space, except identity.ClusterID) identity.ClusterID {
	candidates := slices.Clone(s.Own)
	first := 127 + crc32.ChecksumIEEE([]byte(s.Name))%128
	for i := range uint32(255) {
		candidates = append(candidates, identity.ClusterID((first+i)%255+1))
	}
	for _, id := range candidates {
		if id != except && !other.Uses(id) && (id == s.Own[0] || !slices.Contains(s.Peers, id)) {
			return id
		}
	}
	return 0
}

// Message lists the IDs for a JoinRequest.
func (s Space) Message() *rpc.UsedIDs {
	m := &rpc.UsedIDs{}
	for _, id := range s.Own[1:] {
		m.Aliases = append(m.Aliases, byte(id))
	}
	for _, id := range s.Peers {
		m.Peers = append(m.Peers, byte(id))
	}
	return m
}

// Agree returns the ID of the joiner at the issuer, and that of the issuer at the
// joiner.
func Agree(joiner, issuer Space) (joinerID, issuerID identity.ClusterID, err error) {
	joinerID = joiner.idAt(issuer, 0)
	issuerID = issuer.idAt(joiner, joinerID)
	if joinerID == 0 || issuerID == 0 {
		return 0, 0, fmt.Errorf("no cluster ID is free in both %s and %s: disconnect a peer of one of them",
			joiner.Name, issuer.Name)
	}
	return joinerID, issuerID, nil
}

// Parse returns the IDs of the joiner that sent the message.
func Parse(m *rpc.UsedIDs, joiner identity.ClusterInfo) (Space, error) {
	s := Space{Name: joiner.Name, Own: []identity.ClusterID{joiner.ID}}
	all := slices.Concat(m.GetAliases(), m.GetPeers())
	if m == nil || len(all) > 2*records.MaxPeers || slices.Contains(all, 0) {
		return s, errors.New("the list of cluster IDs in use is invalid")
	}
	for _, id := range m.GetAliases() {
		s.Own = append(s.Own, identity.ClusterID(id))
	}
	for _, id := range m.GetPeers() {
		s.Peers = append(s.Peers, identity.ClusterID(id))
	}
	return s, nil
}
