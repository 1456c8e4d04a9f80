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

	"causeway/flow"
)

// Limits of a map.
const (
	// maxDetailed is the number of workloads beyond which namespaces are collapsed.
	maxDetailed = 60
	maxCards    = 160
	maxLinks    = 400
)

// Filter selects the edges with a matching end.
type Filter struct {
	Cluster, Namespace string
	// Search is a part of NAMESPACE/WORKLOAD, in any case.
	Search string
}

func (f Filter) matches(v flow.Vertex) bool {
	return (f.Cluster == "" || v.Cluster == f.Cluster) && (f.Namespace == "" || v.Namespace == f.Namespace) &&
		(f.Search == "" || strings.Contains(strings.ToLower(v.Namespace+"/"+v.Workload), strings.ToLower(f.Search)))
}

// Map is a graph with positions.
type Map struct {
	Width, Height int
	Lanes         []Lane
	Cards         []*Card
	Links         []*Link
	// Collapsed counts the workloads in namespace cards. The hidden counts are
	// those beyond the limits.
	Collapsed, HiddenCards, HiddenLinks int
}

// Card is a workload or, if Workload is empty, a namespace in one cluster.
type Card struct {
	flow.Vertex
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

// Link is all traffic from one card to another.
type Link struct {
	From, To flow.Vertex
	flow.Tally
	Ports    []Port
	Services []string
	// Path is SVG path data. Labeled is false if there is no room for a label.
	Path           string
	LabelX, LabelY int
	Labeled        bool
}

// Port is a destination port.
type Port struct {
	Protocol string
	Number   uint16
}

// Sum adds two tallies.
func Sum(a, b flow.Tally) flow.Tally {
	return flow.Tally{
		Counts: flow.Counts{
			Packets: a.Packets + b.Packets, Bytes: a.Bytes + b.Bytes,
			ReplyPackets: a.ReplyPackets + b.ReplyPackets, ReplyBytes: a.ReplyBytes + b.ReplyBytes,
		},
		Connections: a.Connections + b.Connections, Requests: a.Requests + b.Requests, Errors: a.Errors + b.Errors,
		Latency: a.Latency + b.Latency, Drops: a.Drops + b.Drops, Denials: a.Denials + b.Denials,
	}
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
		l.Tally = Sum(l.Tally, e.Tally)
		if port := (Port{e.Protocol, e.Port}); len(l.Ports) < maxListed && !slices.Contains(l.Ports, port) {
			l.Ports = append(l.Ports, port)
		}
		if e.Service != "" && len(l.Services) < maxListed && !slices.Contains(l.Services, e.Service) {
			l.Services = append(l.Services, e.Service)
		}
	}
	return slices.SortedFunc(maps.Values(links), compareLinks)
}

func compareLinks(a, b *Link) int { return cmp.Or(compare(a.From, b.From), compare(a.To, b.To)) }

func compare(a, b flow.Vertex) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Workload, b.Workload), cmp.Compare(a.Cluster, b.Cluster))
}

// Build returns the map of the edges that match a filter.
func Build(edges []flow.Edge, f Filter) *Map {
	matches := map[flow.Vertex]bool{}
	edges = slices.DeleteFunc(slices.Clone(edges), func(e flow.Edge) bool {
		from, to := f.matches(e.From), f.matches(e.To)
		if from || to {
			matches[e.From], matches[e.To] = from, to
		}
		return !from && !to
	})
	group := grouping(matches, f)
	m, cards := &Map{Links: Links(edges, group)}, map[flow.Vertex]*Card{}
	for v, match := range matches {
		key := group(v)
		if cards[key] == nil {
			cards[key] = &Card{Vertex: key, Context: true}
		}
		cards[key].Workloads++
		cards[key].Context = cards[key].Context && !match
		if key != v {
			m.Collapsed++
		}
	}
	for _, l := range m.Links {
		cards[l.From].Out, cards[l.To].In = Sum(cards[l.From].Out, l.Tally), Sum(cards[l.To].In, l.Tally)
	}
	m.trim(cards)
	m.layOut(cards)
	return m
}

// grouping collapses namespaces if there are too many workloads: first those
// that only provide context, then all but the selected namespace.
func grouping(matches map[flow.Vertex]bool, f Filter) func(flow.Vertex) flow.Vertex {
	matching := 0
	for _, match := range matches {
		if match {
			matching++
		}
	}
	return func(v flow.Vertex) flow.Vertex {
		detailed := len(matches) <= maxDetailed || matches[v] && (f.Namespace != "" || matching <= maxDetailed)
		if !detailed && v.Namespace != "" {
			v.Workload = ""
		}
		return v
	}
}

// weight ranks drops and errors first, then volume. It is coarse, so that small
// changes of rate do not change what is shown.
func weight(t flow.Tally) int {
	w := bits.Len64(t.Requests+t.Connections+t.Packets) / 2
	if t.Drops+t.Errors > 0 {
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
	m.Cards = slices.SortedFunc(maps.Values(cards), func(a, b *Card) int { return cmp.Or(rank(b)-rank(a), compare(a.Vertex, b.Vertex)) })
	m.HiddenCards = max(0, len(m.Cards)-maxCards)
	for _, c := range m.Cards[len(m.Cards)-m.HiddenCards:] {
		delete(cards, c.Vertex)
	}
	m.Cards = m.Cards[:len(cards)]
	slices.SortFunc(m.Cards, func(a, b *Card) int { return compare(a.Vertex, b.Vertex) })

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
