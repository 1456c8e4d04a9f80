package peering

import (
	"errors"
	"net/netip"
	"testing"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/version"
)

// tooOld is a release that is rejected.
const tooOld = "0.5.0"

const installFirst = "install " + version.Previous + " there first"

func running(release string, capabilities ...string) func(*cluster) {
	return func(c *cluster) {
		info := c.Cluster()
		info.Version = release
		info.Capabilities = capabilities
		c.Cluster = func() identity.ClusterInfo { return info }
	}
}

// registerNode adds the entry of a node that runs a release, and returns its key.
func (c *cluster) registerNode(release string) (key string) {
	info := peeringtest.Cluster(c.Self.Cluster, 1)
	node := identity.Node{
		Cluster: info.Name, ClusterID: info.ID, Name: "node7", Address: netip.MustParseAddr("192.0.2.7"), Instance: "a",
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.7.0/24")}, Incarnation: 1,
		Release: release,
	}
	key = identity.NodeKey(node.Cluster, node.Name)
	must(c.t, c.Store.Put(c.t.Context(), key, identity.EncodeNode(node)))
	return key
}

func TestConnectRejectsUnsupportedVersions(t *testing.T) {
	t.Parallel()
	for want, option := range map[string]func(*cluster){
		"cluster old runs " + tooOld:           running(tooOld),
		"node old/node7 runs " + tooOld:        func(c *cluster) { c.registerNode(tooOld) },
		"node old/node7 runs a version":        func(c *cluster) { c.registerNode("") },
		"a node of cluster old runs a version": running(version.Previous, CapabilityMerge),
	} {
		east := newCluster(t, "east", 2)
		old := newCluster(t, "old", 1, option)
		for _, pair := range [][2]*cluster{{east, old}, {old, east}} {
			_, err := pair[0].connect(pair[1].token(tokens.Options{}), ConnectOptions{})
			wantError(t, err, want, installFirst)
			if pair[0] == east && !errors.Is(err, version.ErrUnsupported) {
				t.Errorf("%v does not match ErrUnsupported", err)
			}
		}
		east.wantEmpty()
		old.wantEmpty()
	}
}

func TestOnlyRunningAgentsDecideTheVersion(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 2)
	north := newCluster(t, "north", 3)
	west := newCluster(t, "west", 1, running(version.Previous, identity.CapabilityRealIPs))
	west.registerNode(version.Previous)
	stale := west.Cluster()
	stale.Version = tooOld
	stale.Capabilities = nil
	must(t, west.Store.Put(t.Context(), identity.ClusterKey, identity.EncodeCluster(stale)))

	west.mustConnect(east)
	must(t, east.records.Update(t.Context(), east.peer("west"), func(p *records.Peer) { p.Cluster = stale }))
	north.mustConnect(east)
	if got := north.state("west"); got != records.Connected {
		t.Errorf("the introduced cluster is %q", got)
	}
}

// The CLI describes a cluster that it has yet to install without any capability.
func TestClusterOfThePreviousVersionMayLookBeforeItExists(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 2)
	west := newCluster(t, "west", 1)
	own := mustGet[preflight.Side](t)(placeholderSide(east.Mesh, "west"))
	own.Info.Version = version.Previous

	c := west.newConnect(mustGet[tokens.Token](t)(east.CreateToken(t.Context(), tokens.Options{})))
	must(t, c.dial(t.Context(), own, peercheck.Discard))
	defer c.link.Close()
	mustGet[*rpc.LookResponse](t)(c.look(t.Context(), own, false))
}

func TestIntroductionRejectsAnUnsupportedVersion(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 2)
	hub := newCluster(t, "hub", 3)
	old := newCluster(t, "old", 1)
	old.mustConnect(hub)
	old.registerNode(tooOld)

	_, err := east.connect(hub.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "connected with hub, but not with old", installFirst)
	if here, there := east.state("old"), old.state("east"); here != "" || there != "" {
		t.Errorf("the records are %q and %q", here, there)
	}
}

func TestMergeRejectsAMeshWithAnUnsupportedVersion(t *testing.T) {
	t.Parallel()
	w, a, b, c, _ := twoMeshes(t)
	verify := w.unchanged()
	key := b.base.registerNode(tooOld)
	for _, pair := range [][2]*meshCluster{{a, c}, {c, a}} {
		_, err := pair[0].tryJoin(pair[1], ConnectOptions{})
		wantError(t, err, "node b/node7 runs "+tooOld, installFirst)
		verify()
	}

	must(t, b.store.Delete(t.Context(), key))
	a.joins(c)
	w.want(fullMeshOfFour)
}

func TestSurveyFindsUnsupportedMembers(t *testing.T) {
	old := mustGet[preflight.Side](t)(placeholderSide("causeway", "old"))
	old.Info.Version = tooOld
	for _, m := range []*rpc.Member{{Side: old.Message()}, {Outdated: true}} {
		m.Name = "old"
		m.Authority = old.Authority[:]
		found := mustGet[mergeplan.Member](t)(mergeplan.ParseMember(m))
		if len(found.Conflicts) != 1 {
			t.Fatalf("got the conflicts %q", found.Conflicts)
		}
		wantError(t, errors.New(found.Conflicts[0]), "cluster old runs", installFirst)
	}
}

func TestPeeringWithAnUnsupportedVersion(t *testing.T) {
	t.Parallel()
	for _, option := range []func(*cluster){running(tooOld), func(c *cluster) { c.registerNode(tooOld) }} {
		// By their names, west joins east.
		east := newDeclaring(t, "east", 1, option)
		west := newDeclaring(t, "west", 2)
		declareBoth(east, west)
		west.want("east", declaration.ReasonPeerTooOld, installFirst)
		if here, there := west.state("east"), east.state("west"); here != "" || there != "" {
			t.Errorf("the records are %q and %q", here, there)
		}
	}

	east := newDeclaring(t, "east", 2)
	west := newDeclaring(t, "west", 1)
	west.registerNode(tooOld)
	declareBoth(east, west)
	west.want("east", declaration.ReasonConflict, "node west/node7 runs "+tooOld)
}
