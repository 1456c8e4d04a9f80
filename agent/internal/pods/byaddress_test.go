package pods

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/datapath"
	"causeway/identity"
	"causeway/kvstore/fake"
	"causeway/observe/api"
)

// calicoLink is a pod's link whose name and MAC are the same whenever the pod is
// recreated.
type calicoLink struct {
	chainedLinks
	index int
}

func (l *calicoLink) Create(identity.Endpoint) (datapath.PodLink, error) {
	return datapath.PodLink{Name: "cali1", IfIndex: l.index, HostMAC: "ee:ee:ee:ee:ee:ee"}, nil
}

func (l *calicoLink) Find(string) (datapath.PodLink, bool, error) {
	link, err := l.Create(identity.Endpoint{})
	return link, true, err
}

func TestClaimsOfANumberedNode(t *testing.T) {
	cfg := dualStackConfig(t, fake.NewMemory())
	link := &calicoLink{index: 7}
	cfg.Node.PodCIDRs = nil
	cfg.Node.Number = 9
	cfg.Node.Families = []identity.Family{identity.IPv4}
	cfg.Node.Chained = true
	tabletest.Run(t, reconciler(cfg).Run)
	add := func(ip string) (identity.Endpoint, error) {
		return newWithLinks(cfg, link).add(t.Context(), api.EndpointRequest{
			Name: "a", NetNS: "/proc/self/ns/net", Addresses: []netip.Addr{netip.MustParseAddr(ip)},
		})
	}
	if _, err := add("fd00::7"); err == nil || !strings.Contains(err.Error(), "IP family") {
		t.Errorf("an IPv6 pod in an IPv4 cluster: %v", err)
	}

	// The address's previous node has a clock that is an hour ahead.
	ahead := uint64(time.Now().Add(time.Hour).UnixNano())
	tabletest.Put(t, cfg.Tables, cfg.Tables.Claims, identity.Address{
		Cluster: "east", Prefix: netip.MustParsePrefix("10.0.1.7/32"), Node: "node2", Claimed: ahead,
	})
	ep, err := add("10.0.1.7")
	if err != nil || ep.Claimed <= ahead {
		t.Fatalf("the claim is %d, want one after %d: %v", ep.Claimed, ahead, err)
	}

	tabletest.Put(t, cfg.Tables, cfg.Tables.Claims, identity.Address{
		Cluster: "east", Prefix: netip.MustParsePrefix("10.0.1.7/32"), Node: "node3", Claimed: ep.Claimed + 1,
	})
	restored := func() (identity.Endpoint, bool) {
		p := newWithLinks(cfg, link)
		if err := p.Restore(); err != nil {
			t.Fatal(err)
		}
		return p.registry.get("default/a")
	}
	if got, _ := restored(); got.Claimed != ep.Claimed {
		t.Errorf("a restart changed the claim from %d to %d", ep.Claimed, got.Claimed)
	}
	link.index++
	if got, ok := restored(); ok {
		t.Errorf("a pod that was recreated while the agent was down got its old address %s", got.Address)
	}
}
