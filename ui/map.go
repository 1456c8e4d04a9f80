package ui

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"causeway/flow"
	"causeway/ui/internal/servicemap"
)

var windows = map[string]time.Duration{"1m": time.Minute, "5m": 5 * time.Minute, "15m": flow.MaxWindow}

const (
	// denseLinks is the number of links beyond which they are drawn faintly.
	denseLinks = 80
	panelRows  = 25
)

type mapView struct {
	Filter                        servicemap.Filter
	Window                        string
	Windows, Namespaces, Clusters []string
	Unavailable                   string
	// NodeEdges counts the edges that are shown only if Nodes is set.
	Nodes     bool
	NodeEdges int
	// Hidden says what the map does not show.
	Hidden        string
	Width, Height int
	Dense         bool
	Lanes         []mapLane
	Cards         []mapCard
	Links         []mapLink
	Panel         *mapPanel
}

type mapLane struct {
	servicemap.Box
	clusterTag
	State string
	Tone  tone
}

type mapCard struct {
	servicemap.Box
	ID, Link, Color, Title, Subtitle, Label, Class string
	Tone                                           tone
	Icon                                           string
	Middle                                         int
}

type mapLink struct {
	*servicemap.Link
	ID, Href, Text, Label, Class, Marker string
	Stroke                               float64
	TextX, TextWidth                     int
}

// mapPanel describes the selected card or link.
type mapPanel struct {
	Title    endView
	To       *endView
	Flows    string
	Close    string
	Sections []panelSection
}

type panelSection struct {
	Title   string
	Inbound bool
	Rows    []edgeRow
	Hidden  int
}

func (s *server) mapPage(r *request) (*page, error) {
	if err := r.only("namespace", "cluster", "q", "window", "nodes", "select", "to"); err != nil {
		return nil, err
	}
	q := r.query
	v := &mapView{
		Filter: servicemap.Filter{Cluster: q.Get("cluster"), Namespace: q.Get("namespace"), Search: q.Get("q")},
		Window: cmp.Or(q.Get("window"), "1m"), Windows: []string{"1m", "5m", "15m"},
	}
	if windows[v.Window] == 0 {
		return nil, fmt.Errorf("window %q: want 1m, 5m or 15m", v.Window)
	}
	if v.Nodes = q.Get("nodes") != ""; v.Nodes && q.Get("nodes") != "show" {
		return nil, fmt.Errorf("nodes %q: want show", q.Get("nodes"))
	}
	selected, err := parseVertex(q.Get("select"))
	to, errTo := parseVertex(q.Get("to"))
	if err = cmp.Or(err, errTo); err != nil {
		return nil, err
	}
	if selected == nil && to != nil {
		return nil, fmt.Errorf("to %q needs select, the link's source", q.Get("to"))
	}
	res := s.graph(r, windows[v.Window])
	p := &page{template: "map", Title: "Service map", Section: "map", Every: 2 * time.Second, Data: v}
	if v.Unavailable = unavailable(res, "traffic"); v.Unavailable != "" {
		res.value, p.Every = flow.Graph{}, time.Second
	}
	p.Notices = append(outdated(res, "traffic"), completeness{nodes: res.value.Missing}.notices()...)
	if lost := res.value.Lost; lost > 0 {
		p.Notices = append(p.Notices, notice{warn, "Lost at least " + plural(lost, "event") + ". The rates may be too low.", ""})
	}
	v.addChoices(r.mesh, res.value)
	b := mapBuilder{s: s, r: r, window: res.value.Window, Map: servicemap.Build(v.visible(res.value.Edges), v.Filter), selected: selected, to: to}
	b.draw(v)
	v.Hidden = hiddenText(b.Map, res.value.Omitted)
	if selected != nil {
		v.Panel = b.panel(res.value.Edges)
	}
	return p, nil
}

// visible leaves out nodes unless they are requested: the kubelet's probes would
// connect them to every workload.
func (v *mapView) visible(edges []flow.Edge) []flow.Edge {
	isNode := func(end flow.Vertex) bool {
		return end.Namespace == "" && slices.Contains([]string{"host", "remote-node", "unknown"}, end.Workload)
	}
	return slices.DeleteFunc(slices.Clone(edges), func(e flow.Edge) bool {
		if !isNode(e.From) && !isNode(e.To) {
			return false
		}
		v.NodeEdges++
		return !v.Nodes
	})
}

func vertexID(v flow.Vertex) string {
	return url.PathEscape(v.Cluster) + "/" + url.PathEscape(v.Namespace) + "/" + url.PathEscape(v.Workload)
}

func parseVertex(id string) (*flow.Vertex, error) {
	if id == "" {
		return nil, nil
	}
	parts, valid := strings.Split(id, "/"), true
	for i := range parts {
		var err error
		parts[i], err = url.PathUnescape(parts[i])
		valid = valid && err == nil
	}
	if !valid || len(parts) != 3 {
		return nil, fmt.Errorf("selection %q: want CLUSTER/NAMESPACE/WORKLOAD", id)
	}
	return &flow.Vertex{Cluster: parts[0], Namespace: parts[1], Workload: parts[2]}, nil
}

// addChoices includes the current values, which may have no traffic.
func (v *mapView) addChoices(m *mesh, g flow.Graph) {
	namespaces, clusters := map[string]bool{v.Filter.Namespace: true}, map[string]bool{v.Filter.Cluster: true}
	for _, e := range g.Edges {
		namespaces[e.From.Namespace], namespaces[e.To.Namespace] = true, true
	}
	for _, c := range m.clusters {
		clusters[c.Name] = true
	}
	delete(namespaces, "")
	delete(clusters, "")
	v.Namespaces, v.Clusters = slices.Sorted(maps.Keys(namespaces)), slices.Sorted(maps.Keys(clusters))
}

func hiddenText(m *servicemap.Map, omitted int) string {
	var parts []string
	if m.Collapsed > 0 {
		parts = append(parts, plural(m.Collapsed, "workload")+" grouped by namespace: select one to open it.")
	}
	if m.HiddenCards+m.HiddenLinks > 0 {
		hidden := plural(m.HiddenLinks, "edge")
		if m.HiddenCards > 0 {
			hidden = plural(m.HiddenCards, "card") + " and " + hidden
		}
		parts = append(parts, "Hiding "+hidden+" with the least traffic: narrow the filters to see them.")
	}
	if omitted > 0 {
		parts = append(parts, fmt.Sprintf("The agents omitted %s beyond their limit.", plural(omitted, "edge")))
	}
	return strings.Join(parts, " ")
}

type mapBuilder struct {
	*servicemap.Map
	s      *server
	r      *request
	window time.Duration
	// selected is a card or, with to, the source of a link.
	selected, to *flow.Vertex
}

func (b *mapBuilder) draw(v *mapView) {
	v.Width, v.Height, v.Dense = b.Width, b.Height, len(b.Links) > denseLinks
	cards := b.r.mesh.clusterCards()
	for _, l := range b.Lanes {
		lane := mapLane{Box: l.Box, clusterTag: b.r.mesh.tag(l.Cluster)}
		lane.Name = cmp.Or(lane.Name, "outside the mesh")
		if i := slices.IndexFunc(cards, func(c clusterCard) bool { return c.Name == l.Cluster }); i >= 0 && cards[i].Tone != good {
			lane.State, lane.Tone = cards[i].State, cards[i].Tone
		}
		v.Lanes = append(v.Lanes, lane)
	}
	near := map[flow.Vertex]bool{}
	for _, l := range b.Links {
		link := b.link(l)
		if b.touches(l.From, l.To) {
			link.Class += " selected"
			near[l.From], near[l.To] = true, true
		}
		v.Links = append(v.Links, link)
	}
	for _, c := range b.Cards {
		card := b.card(c)
		switch {
		case b.selected != nil && b.to == nil && *b.selected == c.Vertex:
			card.Class = "selected"
		case len(near) > 0 && !near[c.Vertex]:
			card.Class = "faded"
		case c.Context:
			card.Class = "context"
		}
		v.Cards = append(v.Cards, card)
	}
	if len(near) > 0 {
		for i, l := range v.Links {
			if !b.touches(l.From, l.To) {
				v.Links[i].Class += " faded"
			}
		}
	}
}

// touches reports whether traffic belongs to the selection.
func (b *mapBuilder) touches(from, to flow.Vertex) bool {
	if b.to != nil {
		return contains(*b.selected, from) && contains(*b.to, to)
	}
	return b.selected != nil && (contains(*b.selected, from) || contains(*b.selected, to))
}

// contains reports whether v is a card's workload, or in its namespace.
func contains(card, v flow.Vertex) bool {
	return card == v || card == flow.Vertex{Cluster: v.Cluster, Namespace: v.Namespace}
}

func (b *mapBuilder) card(c *servicemap.Card) mapCard {
	traffic := ratesOf(cmp.Or(c.In, c.Out), b.window)
	card := mapCard{
		Box: c.Box, ID: elementID(c.Vertex), Color: b.r.mesh.tag(c.Cluster).Color, Tone: traffic.Tone, Title: c.Workload, Subtitle: c.Namespace,
		Link: relink("/map", b.r.query, "select", vertexID(c.Vertex), "to", ""), Icon: "workload", Middle: c.H / 2,
	}
	if c.Namespace == "" {
		card.Icon = "host"
	}
	if c.Workload == "" && c.Namespace != "" {
		card.Icon, card.Title, card.Subtitle = "group", c.Namespace, plural(c.Workloads, "workload")
		card.Link = relink("/map", b.r.query, "namespace", c.Namespace, "select", "", "to", "")
	} else if traffic.Main != "" {
		card.Subtitle = strings.TrimPrefix(clip(12, c.Namespace)+" · "+traffic.Main, " · ")
	}
	card.Label = sentence(strings.Trim(c.Cluster+"/"+c.Namespace+"/"+c.Workload, "/"), traffic)
	return card
}

func (b *mapBuilder) link(l *servicemap.Link) mapLink {
	traffic := ratesOf(l.Tally, b.window)
	link := mapLink{
		Link: l, ID: elementID(l.From, l.To), Text: traffic.Main, Marker: "local",
		Href:  relink("/map", b.r.query, "select", vertexID(l.From), "to", vertexID(l.To)),
		Label: sentence(cmp.Or(l.From.Workload, l.From.Namespace)+" → "+cmp.Or(l.To.Workload, l.To.Namespace), traffic),
	}
	perSecond := float64(max(l.Requests, l.Connections)) / max(b.window, time.Second).Seconds()
	link.Stroke = math.Round(10*min(1.2+0.8*math.Log10(1+perSecond), 3.5)) / 10
	switch {
	case l.Drops > 0:
		link.Text, link.Marker = traffic.Drops, "bad"
	case l.Errors > 0:
		link.Text, link.Marker = traffic.Errors+" errors", "warn"
	case l.From.Cluster != l.To.Cluster:
		link.Marker = "remote"
	}
	link.Class, link.TextWidth = link.Marker, 10+6*utf8.RuneCountInString(link.Text)
	link.TextX = -link.TextWidth / 2
	return link
}

// sentence is a tooltip and accessible name.
func sentence(subject string, r rates) string {
	if r.Errors != "" {
		r.Errors += " errors"
	}
	return strings.Join(slices.DeleteFunc([]string{subject, r.Main, r.Errors, r.Drops}, func(s string) bool { return s == "" }), ", ")
}

// panel uses all edges, including those that the map hides or collapses.
func (b *mapBuilder) panel(edges []flow.Edge) *mapPanel {
	m, selected := b.r.mesh, *b.selected
	p := &mapPanel{Title: m.vertexView(selected), Close: relink("/map", b.r.query, "select", "", "to", "")}
	denials := sync.OnceValue(b.denials)
	section := func(title string, inbound bool, keep func(flow.Edge) bool) {
		kept := slices.DeleteFunc(slices.Clone(edges), func(e flow.Edge) bool { return !keep(e) })
		links := servicemap.Links(kept, func(v flow.Vertex) flow.Vertex { return v })
		slices.SortStableFunc(links, func(a, b *servicemap.Link) int {
			return cmp.Compare(min(b.Drops+b.Errors, 1), min(a.Drops+a.Errors, 1))
		})
		s := panelSection{Title: title, Inbound: inbound, Hidden: max(0, len(links)-panelRows)}
		for _, l := range links[:len(links)-s.Hidden] {
			row := m.edgeRow(l, b.window)
			if l.Denials > 0 {
				row.Policies = deniedBy(l, denials())
			}
			s.Rows = append(s.Rows, row)
		}
		p.Sections = append(p.Sections, s)
	}
	if b.to != nil {
		to := m.vertexView(*b.to)
		p.To, p.Flows = &to, flowsBetween(selected, *b.to)
		section("Traffic", false, func(e flow.Edge) bool { return b.touches(e.From, e.To) })
		return p
	}
	p.Flows = link("/flows", vertexFilters("", selected)...)
	section("Inbound", true, func(e flow.Edge) bool { return contains(selected, e.To) })
	section("Outbound", false, func(e flow.Edge) bool { return contains(selected, e.From) })
	return p
}

// denials returns the selection's latest denials, oldest first. The graph only
// counts them, and does not name their policies.
func (b *mapBuilder) denials() []*flow.Record {
	end := func(v flow.Vertex) flow.EndFilter {
		q := url.Values{}
		for pair := range slices.Chunk(vertexFilters("", v), 2) {
			if pair[1] != "" {
				q.Set(pair[0], pair[1])
			}
		}
		return endFilter(q, "", "")
	}
	from := flow.Filter{Kinds: []flow.Kind{flow.KindPolicy, flow.KindRequest, flow.KindDNS}, Verdicts: []flow.Verdict{flow.Dropped}}
	to := from
	from.Source, to.Destination = end(*b.selected), end(*b.selected)
	if b.to == nil {
		return b.s.dropRecords(b.r, "at "+vertexID(*b.selected), from, to).value.list
	}
	from.Destination = end(*b.to)
	return b.s.dropRecords(b.r, "from "+vertexID(*b.selected)+" to "+vertexID(*b.to), from).value.list
}

func deniedBy(l *servicemap.Link, denials []*flow.Record) []policyLink {
	for _, r := range slices.Backward(denials) {
		if r.Source.Vertex() == l.From && r.Destination.Vertex() == l.To {
			return policyLinks(r)
		}
	}
	return nil
}
