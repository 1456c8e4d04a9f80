package datapath

import (
	"slices"
	"strings"

	"causeway/internal/problem"
)

// l3Links returns the indexes of the links that bpf/outside_l3.c serves: the named ones, and the
// underlay if it has no link-layer header. It also returns a problem for each named link that is
// neither among them nor served anyway. A name that no link has is no problem, because nodes
// share their configuration.
//
// While the node has external ports, other tc programs on these links see an Ethernet header on
// incoming ICMP, fragments and requests for host-network backends. Under a host firewall, they see
// one on all packets for the node, on any L3 link.
func l3Links(links []nodeLink, names []string, underlay int) (indexes []int, problems problem.List) {
	for _, l := range links {
		a := l.Attrs()
		if a.Index != underlay && !slices.Contains(names, a.Name) {
			continue
		}

		var why string
		switch header, known := linkHeaders[a.EncapType]; {
		case strings.HasPrefix(a.Alias, ownAlias):
			why = "it is Causeway's own"
		case !known || header != noHeader:
			if isUplink(l) || (a.Index == underlay && known) {
				continue
			}
			why = "it has a link-layer header"
		default:
			indexes = append(indexes, a.Index)
			continue
		}
		problems = append(problems, problem.New(problem.Datapath,
			"interface %s serves no node ports, because %s", a.Name, why).
			Fix("remove it from loadBalancer.l3Interfaces").
			About(problem.Object, a.Name).
			Degrading())
	}
	return indexes, problems
}

// UnservedL3Interfaces describes the interfaces of Config.L3Interfaces that cannot be served, and
// those that the node's policy cannot cover.
func (d *Datapath) UnservedL3Interfaces() problem.List { return d.l3Problems.Problems() }
