package lb

import "slices"

// Hints holds an endpoint's EndpointSlice topology hints: the nodes or zones
// whose clients should use it.
type Hints struct {
	Nodes []string `json:"nodes,omitempty"`
	Zones []string `json:"zones,omitempty"`
}

// Equal reports whether the hints are equal. Nil means no hints.
func (h *Hints) Equal(other *Hints) bool {
	if h == nil || other == nil {
		return h == other
	}
	return slices.Equal(h.Nodes, other.Nodes) && slices.Equal(h.Zones, other.Zones)
}

// Near is the subset of a port's backends that topology hints select for a node.
type Near string

const (
	Anywhere Near = "" // all backends
	SameNode Near = "same-node"
	SameZone Near = "same-zone"
)

// Hinted is a bit set that describes how a backend's hints apply to one node.
type Hinted uint8

const (
	hintsNodes Hinted = 1 << iota // has node hints
	hintsNode                     // hinted for this node
	hintsZones                    // has zone hints
	hintsZone                     // hinted for this node's zone
)

// hinted evaluates h for the view's node.
func (v ServiceView) hinted(h *Hints) (is Hinted) {
	if h == nil {
		return 0
	}

	add := func(field Hinted, so bool) {
		if so {
			is |= field
		}
	}
	add(hintsNodes, len(h.Nodes) > 0)
	add(hintsNode, slices.Contains(h.Nodes, v.Node))
	add(hintsZones, len(h.Zones) > 0)
	add(hintsZone, slices.Contains(h.Zones, v.Zone))
	return is
}

// near returns the subsets of a port that the backend belongs to.
func (h Hinted) near() (parts []Near) {
	if h&hintsNode != 0 {
		parts = append(parts, SameNode)
	}
	if h&hintsZone != 0 {
		parts = append(parts, SameZone)
	}
	return parts
}

// HintCount tallies the hints of a port's ready backends in the local cluster,
// so that a change to one backend needs no scan of the others.
type HintCount struct{ ready, nodes, node, zones, zone int }

// Add counts n backends with hints h. n may be negative.
func (c *HintCount) Add(h Hinted, n int) {
	c.ready += n
	for _, of := range []struct {
		what  Hinted
		count *int
	}{{hintsNodes, &c.nodes}, {hintsNode, &c.node}, {hintsZones, &c.zones}, {hintsZone, &c.zone}} {
		if h&of.what != 0 {
			*of.count += n
		}
	}
}

// Near returns the subset of backends that the node uses. As in kube-proxy,
// hints apply only if every ready backend has them and at least one matches
// this node. Otherwise incomplete hints could leave a node without backends, or
// concentrate the load on a few.
func (c HintCount) Near() Near {
	switch {
	case c.node > 0 && c.nodes == c.ready:
		return SameNode
	case c.zone > 0 && c.zones == c.ready:
		return SameZone
	}
	return Anywhere
}
