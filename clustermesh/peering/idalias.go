package peering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"google.golang.org/grpc/codes"

	"causeway/identity"
)

// This file chooses the IDs by which two clusters know each other; see
// identity.IDAlias. The joiner lists the IDs that it uses in Join, and the issuer
// chooses both.

// RealID returns the ID that the peer has in its own cluster. Cluster.ID is its
// local ID, which may be an alias.
func (p *Peer) RealID() identity.ClusterID { return cmp.Or(p.IDAlias.Real, p.Cluster.ID) }

// realInfo returns the peer's description with its real ID.
func (p *Peer) realInfo() identity.ClusterInfo {
	info := p.Cluster
	info.ID = p.RealID()
	return info
}

// aliasIDs returns the peer's alias ID here and this cluster's there. Each may be 0.
func (p *Peer) aliasIDs() (ids [2]identity.ClusterID) {
	if p.IDAlias.Real != 0 {
		ids[0] = p.Cluster.ID
	}
	ids[1] = p.IDAlias.KnownAs
	return ids
}

// idSpace has the IDs that a cluster uses.
type idSpace struct {
	name string
	// own has the cluster's ID, followed by its aliases at peers.
	own []identity.ClusterID
	// peers has the local IDs of its peers.
	peers []identity.ClusterID
}

// usedIDs returns this cluster's IDs, except for those in its record of one cluster,
// which a connect replaces.
func (l *localCluster) usedIDs(ctx context.Context, except string) (idSpace, error) {
	self := l.Cluster()
	s := idSpace{name: self.Name, own: []identity.ClusterID{self.ID}}
	entries, err := l.Store.List(ctx, PeersPrefix)
	if err != nil {
		return s, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		p, err := DecodePeer(e.Key, e.Value)
		if err != nil {
			return s, err
		}
		if p.State == Left || p.Name() == except {
			continue
		}
		s.peers = append(s.peers, p.Cluster.ID)
		if id := p.IDAlias.KnownAs; id != 0 && !slices.Contains(s.own, id) {
			s.own = append(s.own, id)
		}
	}
	return s, nil
}

func (s idSpace) uses(id identity.ClusterID) bool {
	return slices.Contains(s.own, id) || slices.Contains(s.peers, id)
}

// idAt returns the ID by which another cluster is to know this one, or 0 if none is
// free. It is never except. The real ID is preferred, and then an alias that the
// cluster already has. The search for a new alias starts at a hash of the name, so
// that concurrent connects rarely choose the same, and above 127, away from the IDs
// that people configure and that renumbering assigns.
func (s idSpace) idAt(other idSpace, except identity.ClusterID) identity.ClusterID {
	candidates := slices.Clone(s.own)
	first := 127 + crc32.ChecksumIEEE([]byte(s.name))%128
	for i := range uint32(255) {
		candidates = append(candidates, identity.ClusterID((first+i)%255+1))
	}
	for _, id := range candidates {
		if id != except && !other.uses(id) && (id == s.own[0] || !slices.Contains(s.peers, id)) {
			return id
		}
	}
	return 0
}

// agreeIDs returns the ID of the joiner at the issuer, and that of the issuer at the
// joiner.
func agreeIDs(joiner, issuer idSpace) (joinerID, issuerID identity.ClusterID, err error) {
	joinerID = joiner.idAt(issuer, 0)
	issuerID = issuer.idAt(joiner, joinerID)
	if joinerID == 0 || issuerID == 0 {
		return 0, 0, fmt.Errorf("no cluster ID is free in both %s and %s: disconnect a peer of one of them",
			joiner.name, issuer.name)
	}
	return joinerID, issuerID, nil
}

// setIDs stores the local ID of a new peer, whose record still has its real one, and
// the ID by which it knows the cluster whose own ID is self.
func (p *Peer) setIDs(local, knownAs, self identity.ClusterID) {
	if local != p.Cluster.ID {
		p.IDAlias.Real = p.Cluster.ID
		p.Cluster.ID = local
	}
	if knownAs != self {
		p.IDAlias.KnownAs = knownAs
	}
}

// message lists the IDs for a JoinRequest.
func (s idSpace) message() *UsedIDs {
	m := &UsedIDs{}
	for _, id := range s.own[1:] {
		m.Aliases = append(m.Aliases, byte(id))
	}
	for _, id := range s.peers {
		m.Peers = append(m.Peers, byte(id))
	}
	return m
}

// parseIDs returns the IDs of the joiner that sent the message.
func parseIDs(m *UsedIDs, joiner identity.ClusterInfo) (idSpace, error) {
	s := idSpace{name: joiner.Name, own: []identity.ClusterID{joiner.ID}}
	if all := slices.Concat(m.GetAliases(), m.GetPeers()); m == nil || len(all) > 2*maxPeers || slices.Contains(all, 0) {
		return s, errors.New("the list of cluster IDs in use is invalid")
	}
	for _, id := range m.GetAliases() {
		s.own = append(s.own, identity.ClusterID(id))
	}
	for _, id := range m.GetPeers() {
		s.peers = append(s.peers, identity.ClusterID(id))
	}
	return s, nil
}

// chooseIDs is the issuer's part. It stores the IDs in the joiner's record and in the
// response.
func (v *server) chooseIDs(
	ctx context.Context, local *localCluster, joiner side, used *UsedIDs, p *Peer, resp *JoinResponse,
) error {
	theirs, err := parseIDs(used, joiner.info)
	if err != nil {
		return reject(codes.InvalidArgument, Refusal_UNKNOWN, "%s", err)
	}
	ours, err := local.usedIDs(ctx, joiner.info.Name)
	if err != nil {
		return v.localFailure(err)
	}
	joinerID, issuerID, err := agreeIDs(theirs, ours)
	if err != nil {
		return reject(codes.FailedPrecondition, Refusal_CONFLICT, "%s", err)
	}
	p.setIDs(joinerID, issuerID, ours.own[0])
	resp.JoinerId = uint32(joinerID)
	resp.IssuerId = uint32(issuerID)
	return nil
}

// acceptIDs is the joiner's part. It stores the issuer's choice in c.peer, which
// [localCluster.checkIDs] verifies when the record is written.
func (c *connect) acceptIDs(resp *JoinResponse) error {
	knownAs := resp.GetJoinerId()
	local := resp.GetIssuerId()
	if min(knownAs, local) == 0 || max(knownAs, local) > 255 || knownAs == local {
		return fmt.Errorf("cluster %s chose the invalid cluster IDs %d and %d", c.token.Cluster, knownAs, local)
	}
	c.peer.setIDs(identity.ClusterID(local), identity.ClusterID(knownAs), c.own.info.ID)
	ours := c.own.info.Name
	theirs := c.peer.Name()
	const format = "cluster ID %d of %s is already used in %s, which will know it by the alias ID %d"
	if a := c.peer.IDAlias; a.Real != 0 {
		c.notice(StageJoin, format, a.Real, theirs, ours, local)
	}
	if a := c.peer.IDAlias; a.KnownAs != 0 {
		c.notice(StageJoin, format, c.own.info.ID, ours, theirs, knownAs)
	}
	return nil
}

// errIDTaken usually means that a concurrent connect has taken an ID since it was chosen.
var errIDTaken = errors.New("another peer already has the cluster ID: try again")

// checkIDs verifies that the IDs of a joining peer are still free. It runs within an
// alias allocation, which serializes it with other connects.
func (l *localCluster) checkIDs(ctx context.Context, p Peer) error {
	if p.State != Joining {
		return nil
	}
	space, err := l.usedIDs(ctx, p.Name())
	if err != nil {
		return err
	}
	if space.uses(p.Cluster.ID) || slices.Contains(space.peers, p.IDAlias.KnownAs) {
		return errIDTaken
	}
	return nil
}

// renumberIfAlone gives a joiner without peers another ID if its automatic one is in
// use, and then returns ErrRenumbered. Unlike an alias, a free ID is the same in all
// clusters.
func (c *connect) renumberIfAlone(ctx context.Context) error {
	free := freeID(c.own, c.issuer)
	if c.local.Renumber == nil || free == 0 || !idsClash(c.own, c.issuer) {
		return nil
	}
	if used, err := c.local.usedIDs(ctx, ""); err != nil || len(used.peers) > 0 {
		return err
	}
	return c.renumber(ctx, free)
}
