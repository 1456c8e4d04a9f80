package policies

import (
	"fmt"
	"net/netip"

	"causeway/clustermesh/table"
	"causeway/observe/api"
	"causeway/policy"
)

// realIPNotes points out the IPs in a question that belong to aliased peers' pods.
// The verdict is right to treat them as external, but the user has meant the pod.
func realIPNotes(v view, q api.PolicyQuestion) (notes []string) {
	for _, end := range []string{q.From, q.To} {
		if ip, err := netip.ParseAddr(end); err == nil && v.endAt(ip).Kind == policy.World {
			if hint := table.RealIPHint(v.Tables, v.read, ip); hint != "" {
				notes = append(notes, fmt.Sprintf("%s is %s", ip, hint))
			}
		}
	}
	return notes
}

// realIPMiss explains a verdict that would be the opposite if the other end had its
// real IP in place of an alias, or returns "".
func realIPMiss(v view, policies []*policy.Policy, d policy.Direction, c policy.Connection, other *namedEnd) string {
	real := v.RealPodAddress(v.read, other.node.Cluster, other.Address)
	if !real.IsValid() || real == other.Address {
		return ""
	}
	actual := policy.Decide(policies, d, &c)
	if d == policy.Ingress {
		c.From.Address = real
		c.From.Within = netip.Prefix{}
	} else {
		c.To.Address = real
	}
	meant := policy.Decide(policies, d, &c)
	if meant.Allowed == actual.Allowed || len(meant.By) == 0 {
		return ""
	}
	return fmt.Sprintf("%s matches %s, the real IP of %s, but %s sees it as %s: use the alias CIDR, or a selector",
		meant.By[0], real, other.name, v.cluster, other.Address)
}
