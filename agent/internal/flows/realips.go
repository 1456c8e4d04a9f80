package flows

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/flow"
)

// realIPs recognizes destinations that are the real IPs of aliased peers' pods.
type realIPs struct {
	// aliased holds the peers' real CIDRs, so that other traffic costs one lookup.
	aliased  prefixMap[bool]
	revision statedb.Revision
}

// complete adds the hint to a destination that no pod or node has here.
func (c *realIPs) complete(d *directory, r *flow.Record) {
	to := &r.Destination
	if r.Direction != flow.Egress || r.Service != nil || (to.Identity != identity.World && to.Identity != identity.Unknown) {
		return
	}
	if revision := d.tables.Peers.Revision(d.read); revision != c.revision {
		c.aliased = prefixMap[bool]{}
		c.revision = revision
		for peer := range d.tables.Peers.Objects(d.read) {
			for _, alias := range peer.Aliases {
				c.aliased.put(alias.Real, true)
			}
		}
	}
	if !c.aliased.match(to.IP) {
		return
	}
	if hint := table.RealIPHint(d.tables, d.read, to.IP); hint != "" {
		who := *to.Who
		who.Hint, to.Who = hint, &who
	}
}
