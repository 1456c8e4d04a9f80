package peers

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

func TestConflictsOfInterfaces(t *testing.T) {
	cidr := netip.MustParsePrefix
	pods := cidr("10.2.0.0/16")
	storage := Interfaces{Subnets: []netip.Prefix{cidr("10.2.1.0/24")}}
	tailscale := Interfaces{Filtered: cidr("100.64.0.0/10")}

	for name, tc := range map[string]struct {
		node        Interfaces
		alias, want string
	}{
		"a subnet":                   {storage, "", "hides addresses in this node's subnet 10.2.1.0/24"},
		"a subnet and an alias":      {storage, "244.0.0.0/16", ""},
		"Tailscale":                  {tailscale, "", ""},
		"Tailscale and an old alias": {tailscale, "100.104.0.0/16", "no replies from 100.104.0.0/16 of peer west"},
		"Tailscale and a new alias":  {tailscale, "244.0.0.0/16", ""},
	} {
		west := records.Peer{Cluster: identity.ClusterInfo{Name: "west", PodCIDRs: []netip.Prefix{pods}}}
		if tc.alias != "" {
			west.Aliases = identity.Aliases{{Real: pods, Local: cidr(tc.alias)}}
		}
		got := strings.Join(tc.node.conflictsWith(west).Messages(), "\n")
		if (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
			t.Errorf("%s: %q, want %q", name, got, tc.want)
		}
	}
}
