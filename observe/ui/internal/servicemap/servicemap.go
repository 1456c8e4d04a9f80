// Package servicemap reduces a flow graph to what fits on a screen, and lays it
// out. The layout depends only on which workloads talk to each other, not on
// their rates, so it is stable between refreshes.
package servicemap

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"
	"strings"

	"causeway/observe/flow"
)

// Limits of a map.
const (
	// maxDetailed is the number of workloads beyond which namespaces are collapsed.
	maxDetailed = 36
	// maxHosts is the number of external hosts beyond which they are collapsed.
	maxHosts = 8
	maxCards = 160
	maxLinks = 400
)

const (
	// Unnamed is the Host of the external destinations without a DNS name. It keeps
	// them apart from external clients.
	Unnamed = "?"
	// External stands for the external hosts where a namespace is expected.
	External = "(external)"
)

// Filter selects the edges with a matching end.
type Filter struct {
	Cluster, Namespace string
	// Search is a part of NAMESPACE/WORKLOAD, NAMESPACE/SERVICE or a DNS name, in any case.
	Search string
	// Expanded lists the namespaces that are never collapsed.
	Expanded []string
}

// matches takes the Service through which v was reached, or "".
func (f Filter) matches(v flow.Vertex, service string) bool {
	found := func(name string) bool { return strings.Contains(strings.ToLower(name), strings.ToLower(f.Search)) }
	return (f.Cluster == "" || v.Cluster == f.Cluster) && (f.Namespace == "" || v.Namespace == f.Namespace) &&
		(found(v.Namespace+"/"+cmp.Or(v.Host, v.Workload)) || found(service))
}

// Map is a graph with positions.
type Map struct {
	Width, Height int
	Lanes         []Lane
	Frames        []Frame
	Cards         []*Card
	Links         []*Link
	// Collapsed counts the workloads in namespace cards. The hidden counts are
	// those beyond the limits.
	Collapsed, HiddenCards, HiddenLinks int
}

// Card is a workload, gateway or external host. If Workload is empty, it is a
// namespace in one cluster or, without a namespace, all external hosts.
type Card struct {
	flow.Vertex
	// Title is the name, shortened only so far that it stays unique.
	Title string
	// Failing is set if any edge to the card is, however much else succeeds.
	Failing   bool
	Workloads int
	// Context is set for a card that is shown only as the peer of a match.
	Context bool
	In, Out flow.Tally
	Box
	column int
}

// Box is a rectangle.
type Box struct{ X, Y, W, H int }

// Lane is the area of one cluster.
type Lane struct {
	Cluster string
	Box
}

// Frame surrounds the workloads of a namespace in one cluster, or the external
// hosts.
type Frame struct {
	Cluster, Namespace string
	Box
}

// Link is all traffic from one card to another.
type Link struct {
	From, To flow.Vertex
	flow.Tally
	// Failing is set if any of its edges is.
	Failing  bool
	Ports    []Port
	Services []string
	// Path is SVG path data.
	Path string
	// LabelX and LabelY are the middle of the label's right side. Labeled is false if
	// there is no room for a label.
	LabelX, LabelY int
	Labeled        bool
	// PointsLeft is set if the arrowhead is on the label's left.
	PointsLeft bool
}

// Port is a destination port.
type Port struct {
	Protocol string
	Number   uint16
}

// Sum adds two tallies.
func Sum(a, b flow.Tally) flow.Tally {
	a.Add(b)
	return a
}

// maxListed bounds a link's ports and Services, which a port scan would inflate.
const maxListed = 32

// Links merges the edges whose ends are in the same groups, sorted by name.
func Links(edges []flow.Edge, group func(flow.Vertex) flow.Vertex) []*Link {
	links := map[[2]flow.Vertex]*Link{}
	for _, e := range edges {
		key := [2]flow.Vertex{group(e.From), group(e.To)}
		l := links[key]
		if l == nil {
			l = &Link{From: key[0], To: key[1]}
			links[key] = l
		}
		l.Add(e.Tally)
		l.Failing = l.Failing || e.Failing()
		if port := (Port{e.Protocol, e.Port}); len(l.Ports) < maxListed && !slices.Contains(l.Ports, port) {
			l.Ports = append(l.Ports, port)
		}
		if e.Service != "" && len(l.Services) < maxListed && !slices.Contains(l.Services, e.Service) {
			l.Services = append(l.Services, e.Service)
		}
	}
	return slices.SortedFunc(maps.Values(links), compareLinks)
}

func compareLinks(a, b *Link) int { return cmp.Or(Compare(a.From, b.From), Compare(a.To, b.To)) }

// Compare orders vertices by name, and then by cluster.
func Compare(a, b flow.Vertex) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Workload, b.Workload),
		cmp.Compare(a.Host, b.Host), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Cluster, b.Cluster))
}

// Build returns the map of the edges that match a filter.
func Build(edges []flow.Edge, f Filter) *Map {
	matches := map[flow.Vertex]bool{}
	edges = slices.DeleteFunc(slices.Clone(edges), func(e flow.Edge) bool {
		from := f.matches(e.From, "")
		to := f.matches(e.To, e.Service)
		if from || to {
			matches[e.From] = matches[e.From] || from
			matches[e.To] = matches[e.To] || to
		}
		return !from && !to
	})
	group := grouping(matches, f)
	m := &Map{Links: Links(edges, group)}
	cards := map[flow.Vertex]*Card{}
	for v, match := range matches {
		key := group(v)
		if cards[key] == nil {
			cards[key] = &Card{Vertex: key, Context: true}
		}
		cards[key].Workloads++
		cards[key].Context = cards[key].Context && !match
		if key != v && v.Namespace != "" {
			m.Collapsed++
		}
	}
	for _, l := range m.Links {
		cards[l.From].Out, cards[l.To].In = Sum(cards[l.From].Out, l.Tally), Sum(cards[l.To].In, l.Tally)
		cards[l.To].Failing = cards[l.To].Failing || l.Failing
	}
	m.trim(cards)
	m.setTitles()
	m.layOut(cards)
	return m
}

// groupOf returns the namespace with which a vertex can be collapsed, or "". A
// gateway never is, so that the way in stays visible.
func groupOf(v flow.Vertex) string {
	switch {
	case v.Host != "":
		return External
	case v.Kind != "":
		return ""
	}
	return v.Namespace
}

// Contains reports whether v is a card's vertex, or would be collapsed into it.
func Contains(card, v flow.Vertex) bool {
	return card == v || (groupOf(v) != "" && card == flow.Vertex{Cluster: v.Cluster, Namespace: v.Namespace})
}

// grouping collapses namespaces if there are too many workloads: first those
// that only provide context, then all but the selected namespace.
func grouping(matches map[flow.Vertex]bool, f Filter) func(flow.Vertex) flow.Vertex {
	workloads := 0
	matching := 0
	hosts := 0
	for v, match := range matches {
		if v.Host != "" {
			hosts++
			continue
		}
		workloads++
		if match {
			matching++
		}
	}
	return func(v flow.Vertex) flow.Vertex {
		detailed := workloads <= maxDetailed || (matches[v] && (f.Namespace != "" || matching <= maxDetailed))
		if v.Host != "" {
			detailed = hosts <= maxHosts || (matches[v] && f.Search != "")
		}
		if group := groupOf(v); detailed || group == "" || slices.Contains(f.Expanded, group) {
			return v
		}
		return flow.Vertex{Cluster: v.Cluster, Namespace: v.Namespace}
	}
}

// failed reports whether traffic has any failures or drops.
func failed(t flow.Tally) bool { return t.Drops+t.Errors+t.Failures.Total() > 0 }

// weight ranks failures first, then volume. It is coarse, so that small
// changes of rate do not change what is shown.
func weight(t flow.Tally) int {
	w := bits.Len64(t.Requests+t.Connections+t.Packets) / 2
	if failed(t) {
		w += 100
	}
	return w
}

// trim keeps the cards and links with the highest weights.
func (m *Map) trim(cards map[flow.Vertex]*Card) {
	rank := func(c *Card) int {
		if c.Context {
			return weight(Sum(c.In, c.Out))
		}
		return weight(Sum(c.In, c.Out)) + 50
	}
	m.Cards = slices.SortedFunc(maps.Values(cards), func(a, b *Card) int {
		return cmp.Or(rank(b)-rank(a), Compare(a.Vertex, b.Vertex))
	})
	m.HiddenCards = max(0, len(m.Cards)-maxCards)
	for _, c := range m.Cards[len(m.Cards)-m.HiddenCards:] {
		delete(cards, c.Vertex)
	}
	m.Cards = m.Cards[:len(cards)]
	slices.SortFunc(m.Cards, func(a, b *Card) int { return Compare(a.Vertex, b.Vertex) })

	// Traffic within a namespace card is only counted.
	m.Links = slices.DeleteFunc(m.Links, func(l *Link) bool { return l.From == l.To && l.To.Workload == "" })
	total := len(m.Links)
	m.Links = slices.DeleteFunc(m.Links, func(l *Link) bool { return cards[l.From] == nil || cards[l.To] == nil })
	if len(m.Links) > maxLinks {
		slices.SortStableFunc(m.Links, func(a, b *Link) int { return weight(b.Tally) - weight(a.Tally) })
		m.Links = m.Links[:maxLinks]
		slices.SortFunc(m.Links, compareLinks)
	}
	m.HiddenLinks = total - len(m.Links)
}
