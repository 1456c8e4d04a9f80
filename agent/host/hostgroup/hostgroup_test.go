package hostgroup

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"causeway/agent"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/addressplan"
	"causeway/identity"
)

func prefixes(text string) (all []netip.Prefix) {
	for p := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParsePrefix(p))
	}
	return all
}

func TestPlannedCIDRsOverlapNothing(t *testing.T) {
	for _, c := range []struct {
		name, routes, issuer, peer, alsoAvoid string
		ipv6                                  bool
		families                              int
	}{
		{name: "IPv4 issuer", routes: "10.0.0.0/8", issuer: "10.244.0.0/16", ipv6: true, families: 1},
		{name: "dual stack", issuer: "10.1.0.0/16 fd00::/48", ipv6: true, families: 2},
		{name: "host without IPv6", issuer: "10.1.0.0/16 fd00::/48", families: 1},
		{name: "other groups", issuer: "100.102.0.0/16", peer: "100.103.0.0/17", families: 1},
		{name: "Tailscale", routes: "100.100.100.100/32 10.0.0.0/8", alsoAvoid: "100.64.0.0/10", families: 1},
		{name: "full", routes: "10.0.0.0/8 172.16.0.0/12 198.18.0.0/15", issuer: "100.96.0.0/11"},
	} {
		issuer := peering.Issuer{
			Cluster: identity.ClusterInfo{PodCIDRs: prefixes(c.issuer)},
			Peers:   []identity.ClusterInfo{{ServiceCIDRs: prefixes(c.peer)}},
		}
		for id := range 100 {
			var got agent.ClusterConfig
			err := planCIDRs(&got, fmt.Sprint(id), issuer, prefixes(c.routes), c.ipv6)
			if c.families == 0 && err != nil {
				continue
			}
			if err != nil || len(got.PodCIDRs) != c.families || len(got.ServiceCIDRs) != c.families {
				t.Fatalf("%s: %+v, %v", c.name, got, err)
			}
			taken := append(prefixes(c.routes+" "+c.issuer+" "+c.peer+" "+c.alsoAvoid), addressplan.DefaultPool...)
			for _, p := range slices.Concat(got.PodCIDRs, got.ServiceCIDRs) {
				if p != p.Masked() || slices.ContainsFunc(taken, p.Overlaps) {
					t.Fatalf("%s: %s is unaligned, or overlaps %v", c.name, p, taken)
				}
				taken = append(taken, p)
			}
		}
	}
}

func TestDamagedInvitationsAreRejected(t *testing.T) {
	want := invitation{
		GroupID: "X", First: "vm1", Server: netip.MustParseAddr("192.0.2.1"), node: "vm2",
		Cluster: agent.ClusterConfig{Name: "vms", PodCIDRs: prefixes("100.102.0.0/18")},
	}
	token := want.appendTo("cmn1.vm2.secret")
	if got, err := parseInvitation(token); err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, %v", got, err)
	}
	for i := range len(token) {
		for _, damaged := range []string{token[:i], token[:i] + token[i+1:]} {
			if _, err := parseInvitation(damaged); err == nil || strings.Contains(err.Error(), "secret") {
				t.Errorf("%s: %v", damaged, err)
			}
		}
	}
}

func TestUnitsAreThePackages(t *testing.T) {
	for _, service := range new(record).services() {
		embedded, _ := units.ReadFile("units/" + unitOf(service))
		packaged, err := os.ReadFile("../../../deploy/package/files/" + unitOf(service))
		if err != nil || !bytes.Equal(embedded, packaged) {
			t.Errorf("%s differs (%v): run go generate", unitOf(service), err)
		}
	}
}
