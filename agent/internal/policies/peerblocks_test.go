package policies

import (
	"net/netip"
	"testing"

	"causeway/identity"
)

func TestBlocksThatOmitAPeersPods(t *testing.T) {
	node := &identity.Node{
		Address:  netip.MustParseAddr("172.18.0.21"),
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.245.0.0/24"), netip.MustParsePrefix("fd00::/64")},
	}

	for peers, want := range map[string]bool{
		"{ipBlock: {cidr: 172.18.0.0/16}}":                                   true,
		"{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}":                 true,
		"{ipBlock: {cidr: 172.18.0.0/16}}, {ipBlock: {cidr: 10.245.0.0/16}}": false,
		"{ipBlock: {cidr: 0.0.0.0/0}}":                                       false,
		"{ipBlock: {cidr: 192.0.2.0/24}}":                                    false,
		"{podSelector: {}}":                                                  false,
	} {
		text := "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, " +
			"spec: {ingress: [{from: [" + peers + "]}]}}"
		documents := parseDocuments(t, "east", text)

		rules := newEntry("east", documents[0], true).parsed.Specs[0].Rules
		cidr, found := omittedPodCIDR(ingressBlocks(rules), node)
		if found != want || (found && cidr != node.PodCIDRs[0]) {
			t.Errorf("%s: the omitted CIDR is %s, want one: %t", peers, cidr, want)
		}
	}
}
