package peering

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
)

func rangesOf(text string) (all []netip.Prefix) {
	for p := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParsePrefix(p))
	}
	return all
}

// withRanges describes a cluster by "POD RANGES; SERVICE RANGES".
func withRanges(name string, id identity.ClusterID, text string) identity.ClusterInfo {
	info := peeringtest.Cluster(name, id)
	pods, services, _ := strings.Cut(text, ";")
	info.PodCIDRs, info.ServiceCIDRs = rangesOf(pods), rangesOf(services)
	return info
}

const (
	k3s     = "10.42.0.0/16; 10.43.0.0/16"
	kubeadm = "10.244.0.0/16; 10.96.0.0/12"
)

func newK3s(t *testing.T, name string, id identity.ClusterID, change ...func(*cluster)) *cluster {
	return newCluster(t, name, id, append(change, func(c *cluster) {
		c.Cluster = func() identity.ClusterInfo { return withRanges(name, id, k3s) }
	})...)
}

func (c *cluster) recordOf(peer string) records.Peer {
	p, _, err := c.records.Get(c.t.Context(), peer)
	must(c.t, err)
	return p.Peer
}

// South joins after hub has read its records, but before it writes north's.
func TestTwoJoinersAtOnceGetDifferentNames(t *testing.T) {
	var meanwhile atomic.Pointer[func()]
	hub := newK3s(t, "hub", 1, func(c *cluster) {
		c.Networks = func() ([]addressplan.Network, error) {
			if _, err := c.Store.Get(t.Context(), allocationKey); err == nil {
				if f := meanwhile.Swap(nil); f != nil {
					(*f)()
				}
			}
			return nil, nil
		}
	})
	join := func(c *cluster) func() {
		token := hub.token(tokens.Options{Isolated: true})
		return sync.OnceFunc(func() {
			if _, err := c.connect(token, ConnectOptions{}); err != nil {
				t.Error(err)
			}
		})
	}
	meanwhile.Store(new(join(newK3s(t, "south", 3))))
	join(newK3s(t, "north", 2))()
	for peer, want := range map[string]string{
		"south": "10.42.0.0/16 is 244.0.0.0/16", "north": "10.42.0.0/16 is 244.2.0.0/16",
	} {
		if got := hub.recordOf(peer).Aliases.String(); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s, want %s", peer, got, want)
		}
	}
}

func TestNoRoomOnEitherSideChangesNothing(t *testing.T) {
	full := func(c *cluster) { c.Aliases = rangesOf("198.18.0.0/17") }
	west := newK3s(t, "west", 2, full)
	east := newK3s(t, "east", 1, full)
	_, err := east.connect(west.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "east has no free /16 for the alias of west's 10.42.0.0/16", "west has no free /16")
	east.wantEmpty()
	west.wantEmpty()
}

func TestNodesHaveToBeUnique(t *testing.T) {
	east := preflight.Side{Info: withRanges("east", 1, k3s), Endpoints: []string{"192.0.2.1:7958"}}
	east.Peers = []preflight.KnownPeer{
		{Info: peeringtest.Cluster("green", 3), State: records.Connected, Endpoints: []string{"192.0.2.3:7958"}},
	}
	for at, want := range map[string]string{
		"192.0.2.3:7958": "if green is gone, run in east: clustermesh disconnect green",
		"192.0.2.2:7958": "[]",
		"192.0.2.1:7958": "both east and west have a node at 192.0.2.1:7958: " + preflight.NodesAreUnique,
		"10.43.0.9:7958": "west has a node at 10.43.0.9, in service CIDR 10.43.0.0/16 of east: " + preflight.NodesAreUnique,
	} {
		if got := fmt.Sprint(preflight.NodeConflicts(east,
			preflight.Side{Info: withRanges("west", 2, kubeadm), Endpoints: []string{at}})); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
