package preflight

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
)

// familyConflicts checks that the clusters' pods, and their endpoints, have an
// IP family in common.
func familyConflicts(joiner, issuer Side) (all []string) {
	a := podFamilies(joiner.Info)
	b := podFamilies(issuer.Info)
	if !a.meets(b) {
		all = append(all, fmt.Sprintf("pods of cluster %s have %s addresses only and those of cluster %s %s ones, so "+
			"none could reach another: give one of the clusters a range of the other family too, in cluster.podCIDRs",
			joiner.Info.Name, a, issuer.Info.Name, b))
	}
	a, b = endpointFamilies(joiner), endpointFamilies(issuer)
	if a != (families{}) && b != (families{}) && !a.meets(b) {
		all = append(all, fmt.Sprintf("cluster %s is reached at %s addresses only and cluster %s at %s ones, so "+
			"their nodes cannot reach each other: give the nodes of one an address of the other family as "+
			"node.address, or name endpoints that the other can reach in peering.endpoints and peering.storeEndpoints",
			joiner.Info.Name, a, issuer.Info.Name, b))
	}
	return all
}

// families is a set of IP families.
type families struct{ v4, v6 bool }

func (f families) meets(g families) bool { return (f.v4 && g.v4) || (f.v6 && g.v6) }

func (f families) String() string {
	switch f {
	case families{v4: true}:
		return "IPv4"
	case families{v6: true}:
		return "IPv6"
	case families{}:
		return "no"
	}
	return "IPv4 and IPv6"
}

func (f *families) add(a netip.Addr) {
	if a.Unmap().Is4() {
		f.v4 = true
	} else {
		f.v6 = true
	}
}

func podFamilies(c identity.ClusterInfo) (f families) {
	ranges := c.PodCIDRs
	if c.ByAddress() {
		ranges = c.ServiceCIDRs // it may have no pods yet
	}
	for _, p := range ranges {
		f.add(p.Addr())
	}
	return f
}

// endpointFamilies returns the IP families of a cluster's endpoints, or none if
// one is a DNS name, which may resolve to either.
func endpointFamilies(s Side) (f families) {
	for _, endpoint := range slices.Concat(s.Store, s.Endpoints) {
		host, _, err := net.SplitHostPort(strings.TrimPrefix(endpoint, "https://"))
		if err != nil {
			return families{}
		}
		a, err := netip.ParseAddr(host)
		if err != nil {
			return families{}
		}
		f.add(a)
	}
	return f
}
