package peering

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/internal/clusterids"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// This file chooses the IDs by which two clusters know each other; see
// identity.IDAlias. The joiner lists the IDs that it uses in Join, and the issuer
// chooses both.

// usedIDs returns this cluster's IDs, except for those in its record of one cluster,
// which a connect replaces.
func (l *localCluster) usedIDs(ctx context.Context, except string) (clusterids.Space, error) {
	self := l.Cluster()
	s := clusterids.Space{Name: self.Name, Own: []identity.ClusterID{self.ID}}
	entries, err := l.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return s, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		p, err := records.DecodePeer(e.Key, e.Value)
		if err != nil {
			return s, err
		}
		if p.State == records.Left || p.Name() == except {
			continue
		}
		s.Peers = append(s.Peers, p.Cluster.ID)
		if id := p.IDAlias.KnownAs; id != 0 && !slices.Contains(s.Own, id) {
			s.Own = append(s.Own, id)
		}
	}
	return s, nil
}

// chooseIDs is the issuer's part. It stores the IDs in the joiner's record and in the
// response.
func (v *server) chooseIDs(
	ctx context.Context, local *localCluster, joiner preflight.Side,
	used *rpc.UsedIDs, p *records.Peer, resp *rpc.JoinResponse,
) error {
	theirs, err := clusterids.Parse(used, joiner.Info)
	if err != nil {
		return rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "%s", err)
	}
	ours, err := local.usedIDs(ctx, joiner.Info.Name)
	if err != nil {
		return v.localFailure(err)
	}
	joinerID, issuerID, err := clusterids.Agree(theirs, ours)
	if err != nil {
		return rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", err)
	}
	p.SetIDs(joinerID, issuerID, ours.Own[0])
	resp.JoinerId = uint32(joinerID)
	resp.IssuerId = uint32(issuerID)
	return nil
}

// acceptIDs is the joiner's part. It stores the issuer's choice in c.peer, which
// [localCluster.checkIDs] verifies when the record is written.
func (c *connect) acceptIDs(resp *rpc.JoinResponse) error {
	knownAs := resp.GetJoinerId()
	local := resp.GetIssuerId()
	if min(knownAs, local) == 0 || max(knownAs, local) > 255 || knownAs == local {
		return fmt.Errorf("cluster %s chose the invalid cluster IDs %d and %d", c.token.Cluster, knownAs, local)
	}
	c.peer.SetIDs(identity.ClusterID(local), identity.ClusterID(knownAs), c.own.Info.ID)
	ours := c.own.Info.Name
	theirs := c.peer.Name()
	const format = "cluster ID %d of %s is already used in %s, which will know it by the alias ID %d"
	if a := c.peer.IDAlias; a.Real != 0 {
		c.notice(StageJoin, format, a.Real, theirs, ours, local)
	}
	if a := c.peer.IDAlias; a.KnownAs != 0 {
		c.notice(StageJoin, format, c.own.Info.ID, ours, theirs, knownAs)
	}
	return nil
}

// errIDTaken usually means that a concurrent connect has taken an ID since it was chosen.
var errIDTaken = errors.New("another peer already has the cluster ID: try again")

// checkIDs verifies that the IDs of a joining peer are still free. It runs within an
// alias allocation, which serializes it with other connects.
func (l *localCluster) checkIDs(ctx context.Context, p records.Peer) error {
	if p.State != records.Joining {
		return nil
	}
	space, err := l.usedIDs(ctx, p.Name())
	if err != nil {
		return err
	}
	if space.Uses(p.Cluster.ID) || slices.Contains(space.Peers, p.IDAlias.KnownAs) {
		return errIDTaken
	}
	return nil
}

// renumberIfAlone gives a joiner without peers another ID if its automatic one is in
// use, and then returns ErrRenumbered. Unlike an alias, a free ID is the same in all
// clusters.
func (c *connect) renumberIfAlone(ctx context.Context) error {
	free := preflight.FreeID(c.own, c.issuer)
	if c.local.Renumber == nil || free == 0 || !preflight.IDsClash(c.own, c.issuer) {
		return nil
	}
	if used, err := c.local.usedIDs(ctx, ""); err != nil || len(used.Peers) > 0 {
		return err
	}
	return c.renumber(ctx, free)
}
