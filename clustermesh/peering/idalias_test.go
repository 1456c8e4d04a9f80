package peering

import (
	"context"
	"errors"
	"slices"
	"testing"

	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
)

// newAliasingCluster starts a cluster whose CIDRs derive from number, so that they
// do not depend on its ID.
func newAliasingCluster(t *testing.T, name string, number, id identity.ClusterID, change ...func(*cluster)) *cluster {
	info := peeringtest.Cluster(name, number)
	info.ID = id
	return newCluster(t, name, number, append(change, func(c *cluster) {
		c.Cluster = func() identity.ClusterInfo { return info }
	})...)
}

// wantConsistentIDs checks that both clusters of each pair agree on their IDs, and that
// no cluster uses an ID twice.
func wantConsistentIDs(t *testing.T, all ...*cluster) {
	t.Helper()
	for _, c := range all {
		self := c.Cluster()
		own := []identity.ClusterID{self.ID}
		peers := []identity.ClusterID(nil)
		for _, other := range all {
			if other == c {
				continue
			}
			here := c.peer(other.Self.Cluster)
			there := other.peer(self.Name)
			knownAs := here.IDAlias.KnownAs
			if knownAs == 0 {
				knownAs = self.ID
			}
			if here.State != records.Connected || here.RealID() != other.Cluster().ID || there.Cluster.ID != knownAs ||
				slices.Contains(peers, here.Cluster.ID) {
				t.Errorf("%s has %s as %s with ID %d and %+v, and has ID %d there",
					self.Name, here.Name(), here.State, here.Cluster.ID, here.IDAlias, there.Cluster.ID)
			}
			own = append(own, knownAs)
			peers = append(peers, here.Cluster.ID)
		}
		if slices.ContainsFunc(own, func(id identity.ClusterID) bool { return slices.Contains(peers, id) }) {
			t.Errorf("%s has the IDs %v, and its peers %v", self.Name, own, peers)
		}
	}
}

func TestClustersWithOneIDFormAMesh(t *testing.T) {
	t.Parallel()
	west := newAliasingCluster(t, "west", 1, 1)
	east := newAliasingCluster(t, "east", 2, 1)
	north := newAliasingCluster(t, "north", 3, 1)
	south := newAliasingCluster(t, "south", 4, 4)
	for _, c := range []*cluster{east, north, south} {
		c.mustConnect(west)
	}
	wantConsistentIDs(t, west, east, north, south)
	if p := west.peer("south"); p.Cluster.ID != 4 || p.IDAlias.Real != 0 {
		t.Errorf("a cluster with a free ID has ID %d and %+v", p.Cluster.ID, p.IDAlias)
	}
	if a, b := east.peer("west").Cluster.ID, north.peer("west").Cluster.ID; a != b {
		t.Errorf("west has two aliases, %d and %d", a, b)
	}
}

func TestOnlyAClusterWithoutPeersIsRenumbered(t *testing.T) {
	t.Parallel()
	automatic := func(c *cluster) { c.Renumber = func(context.Context, identity.ClusterID) error { return nil } }
	west := newAliasingCluster(t, "west", 1, 1)
	east := newAliasingCluster(t, "east", 2, 2)
	east.mustConnect(west)
	alone := newAliasingCluster(t, "north", 3, 2, automatic)
	if _, err := alone.connect(west.token(tokens.Options{}), ConnectOptions{}); !errors.Is(err, ErrRenumbered) {
		t.Errorf("without peers: %v", err)
	}

	// south has west as its peer when it meets north, which has its ID.
	south := newAliasingCluster(t, "south", 4, 4, automatic)
	north := newAliasingCluster(t, "north", 3, 4)
	for _, c := range []*cluster{south, north} {
		_, err := c.connect(west.token(tokens.Options{}), ConnectOptions{Isolated: true})
		must(t, err)
	}
	_, err := south.connect(north.token(tokens.Options{}), ConnectOptions{Isolated: true})
	must(t, err)
	wantConsistentIDs(t, west, north, south)
}

// Two connects that have chosen the same ID cannot both store it.
func TestTakenIDIsNotStored(t *testing.T) {
	t.Parallel()
	west := newAliasingCluster(t, "west", 1, 1)
	east := newAliasingCluster(t, "east", 2, 1)
	east.mustConnect(west)
	local := &localCluster{Config: &west.Config}
	known := west.peer("east")
	for _, ids := range [][2]identity.ClusterID{
		{1, 0}, {known.Cluster.ID, 0}, {known.IDAlias.KnownAs, 0}, {3, known.Cluster.ID},
	} {
		p := records.Peer{
			Cluster: peeringtest.Cluster("north", 3), State: records.Joining,
			IDAlias: identity.IDAlias{KnownAs: ids[1]},
		}
		p.Cluster.ID = ids[0]
		err := local.writeWithAliases(t.Context(), &p, preflight.Side{Info: p.Cluster}, nil)
		if !errors.Is(err, errIDTaken) {
			t.Errorf("ID %d, known as %d: %v", ids[0], ids[1], err)
		}
	}
}
