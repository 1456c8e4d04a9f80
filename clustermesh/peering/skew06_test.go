package peering

import (
	"testing"

	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/version"
)

func claiming06(t *testing.T, name string, id identity.ClusterID) *cluster {
	return newCluster(t, name, id, running(version.Previous, identity.CapabilityRealIPs))
}

func (c *cluster) wantLimits06(t *testing.T, peer string, want bool) {
	t.Helper()
	if record := c.peer(peer); record.Limits06() != want {
		t.Errorf("whether %s closes its nodes' servers to %s is not %t", c.Self.Cluster, peer, want)
	}
}

func TestClaimOf06OpensNothingToAnotherOwner(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	joiner := claiming06(t, "joiner", 2)
	mustGet[*events](t)(joiner.connect(east.token(tokens.Options{Isolated: true}), ConnectOptions{}))
	east.wantLimits06(t, "joiner", true)

	west := newCluster(t, "west", 3)
	issuer := claiming06(t, "issuer", 4)
	mustGet[*events](t)(west.connect(issuer.token(tokens.Options{}), ConnectOptions{Isolated: true}))
	west.wantLimits06(t, "issuer", true)
}

func TestClustersOf06InOneOwnersMeshKeepTheirPaths(t *testing.T) {
	t.Parallel()
	early := claiming06(t, "early", 1)
	hub := claiming06(t, "hub", 2)
	late := claiming06(t, "late", 3)
	east := newCluster(t, "east", 4)

	early.mustConnect(hub)
	east.mustConnect(hub)
	late.mustConnect(hub)

	east.wantLimits06(t, "hub", false)
	east.wantLimits06(t, "early", false)
	east.wantLimits06(t, "late", false)
	hub.wantLimits06(t, "east", true)
}

func TestRenewalKeepsLimits06(t *testing.T) {
	as := func(v string) identity.ClusterInfo { return identity.ClusterInfo{Version: v} }
	for name, c := range map[string]struct {
		old  records.Peer
		want bool
	}{
		"made by 0.6.0":       {records.Peer{Cluster: as(version.Previous), Isolated: true}, false},
		"made before 0.6.0":   {records.Peer{Isolated: true}, false},
		"doubted":             {records.Peer{Cluster: as(version.Previous), Doubted: true}, true},
		"ran a later version": {records.Peer{Cluster: as(version.Development)}, true},
		"has another CA":      {records.Peer{Cluster: as(version.Previous), Isolated: true, Authority: "other"}, true},
	} {
		c.old.State = records.Connected
		var renewal peerstore.Terms
		renewal.Earlier.Record = &c.old

		now := records.Peer{Cluster: as(version.Previous), Isolated: c.old.Isolated}
		renewal.Apply(&now)
		if now.Limits06() != c.want {
			t.Errorf("%s: whether the nodes' servers are closed is not %t", name, c.want)
		}
	}
}
