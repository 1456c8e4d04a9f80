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

	"causeway/identity"
	"causeway/observe/flow"
	"causeway/observe/ui/internal/servicemap"
)

var windows = map[string]time.Duration{"1m": time.Minute, "5m": 5 * time.Minute, "15m": flow.MaxWindow}

const (
	// denseLinks is the number of links beyond which they are drawn faintly.
	denseLinks = 50
	panelRows  = 25
	// maxFailing is the number of failing links that are listed above the map.
	maxFailing = 4
	// maxListed is the number of links that a phone lists under the map.
	maxListed = 40
)

type mapView struct {
	Filter                        servicemap.Filter
	Window                        string
	Windows, Namespaces, Clusters []string
	Unavailable                   string
	// NodeEdges counts the edges that are shown only if Nodes is set.
	Nodes     bool
	NodeEdges int
	// Hidden says what the map does not show, and Period what its rates cover.
	Hidden, Period string
	// Failing lists failing links, which may be outside the visible part.
	Failing       []mapLink
	MoreFailing   int
	Width, Height int
	Dense         bool
	Lanes         []mapLane
	Frames        []mapFrame
	Toggles       []mapToggle
	Cards         []mapCard
	Links         []mapLink
	Panel         *mapPanel
	// Listed repeats links as text, because a map that fits a phone is too small to read.
	Listed     []mapLink
	MoreListed int
	// Unqueried names the clusters whose own traffic is missing, and Command adds it.
	Unqueried, Command string
}

type mapLane struct {
	servicemap.Box
	clusterTag
	State     string
	Tone      tone
	Unqueried bool
}

type mapFrame struct {
	servicemap.Box
	Title, Color string
}

// mapToggle is a button that expands or collapses a namespace.
type mapToggle struct {
	X, Y                  int
	ID, Link, Label, Icon string
}

type mapCard struct {
	servicemap.Box
	ID, Link, Color, Title, Subtitle, Label, Class string
	Tone                                           tone
	Icon                                           string
	Middle                                         int
	// Navigates is set if Link changes the filters, and so needs a page load.
	Navigates bool
	// Links start at the card. They follow it in the page, which is the order of the Tab key.
	Links []mapLink
}

type mapLink struct {
	*servicemap.Link
	ID, Href, Text, Label, Class, Marker string
	// Name is the link's ends, and FromID and ToID are their cards' IDs.
	Name, FromID, ToID string
	Stroke             float64
	TextWidth          int
	// BoxX and TextX are relative to LabelX.
	BoxX, TextX         int
	Source, Destination endView
	Rates               rates
}

// mapPanel describes the selected card or link.
type mapPanel struct {
	Title         endView
	To            *endView
	Flows, Routes string
	Close         string
	Sections      []panelSection
}

type panelSection struct {
	Title   string
	Inbound bool
	Rows    []edgeRow
	Hidden  int
}

func (s *server) mapPage(r *request) (*page, error) {
	if err := r.only("namespace", "cluster", "q", "window", "nodes", "select", "to", "expand"); err != nil {
		return nil, err
	}
	q := r.query
	v := &mapView{
		Filter: servicemap.Filter{
			Cluster: q.Get("cluster"), Namespace: q.Get("namespace"), Search: q.Get("q"),
			Expanded: strings.FieldsFunc(q.Get("expand"), func(r rune) bool { return r == ',' }),
		},
		Window: cmp.Or(q.Get("window"), "1m"), Windows: []string{"1m", "5m", "15m"},
	}
	if windows[v.Window] == 0 {
		return nil, fmt.Errorf("window %q: want 1m, 5m or 15m", v.Window)
	}
	v.Nodes = q.Get("nodes") != ""
	if v.Nodes && q.Get("nodes") != "show" {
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
	v.Unavailable = unavailable(res, "traffic")
	if v.Unavailable != "" {
		res.value = flow.Graph{}
		p.Every = time.Second
	}
	p.Notices = graphNotices(res)
	if res.value.Window > 0 {
		v.Period = period(res.value.Window)
	}
	v.addChoices(r.mesh, res.value)
	edges := nameExternal(res.value.Edges)
	b := mapBuilder{
		s: s, r: r, window: res.value.Window, Map: servicemap.Build(v.visible(edges), v.Filter),
		selected: selected, to: to, expanded: v.Filter.Expanded,
	}
	b.draw(v)
	v.Hidden = hiddenText(b.Map, res.value.Omitted)
	v.addUnqueried(r)
	if selected != nil {
		v.Panel = b.panel(edges)
	}
	return p, nil
}

// addUnqueried leaves out the clusters that cannot be queried now.
func (v *mapView) addUnqueried(r *request) {
	lost := r.mesh.lostClusters()
	v.Unqueried = some(slices.DeleteFunc(r.mesh.unqueried(), func(name string) bool { return lost[name] }))
	if viewerOf(r.ctx) == nil { // A shared UI queries only its own cluster.
		v.Command = "clustermesh ui --all-contexts"
	}
}

// nameExternal returns a copy in which every external destination has a Host.
func nameExternal(edges []flow.Edge) []flow.Edge {
	edges = slices.Clone(edges)
	for i, e := range edges {
		if e.To == (flow.Vertex{Workload: identity.World.String()}) {
			edges[i].To.Host = servicemap.Unnamed
		}
	}
	return edges
}

// visible leaves out nodes unless they are requested: the kubelet's probes would
// connect them to every workload.
func (v *mapView) visible(edges []flow.Edge) []flow.Edge {
	isNode := func(end flow.Vertex) bool {
		return end.Namespace == "" && end.Kind == "" &&
			slices.Contains([]string{"host", "remote-node", "unknown"}, end.Workload)
	}
	return slices.DeleteFunc(slices.Clone(edges), func(e flow.Edge) bool {
		if !isNode(e.From) && !isNode(e.To) {
			return false
		}
		v.NodeEdges++
		return !v.Nodes
	})
}

// vertexID returns CLUSTER/NAMESPACE/WORKLOAD, with /KIND/HOST if either is set.
func vertexID(v flow.Vertex) string {
	parts := []string{v.Cluster, v.Namespace, v.Workload}
	if v.Kind != "" || v.Host != "" {
		parts = append(parts, v.Kind, v.Host)
	}
	for i := range parts {
		parts[i] = url.PathEscape(parts[i])
	}
	return strings.Join(parts, "/")
}

func parseVertex(id string) (*flow.Vertex, error) {
	if id == "" {
		return nil, nil
	}
	parts := strings.Split(id, "/")
	valid := true
	for i := range parts {
		var err error
		parts[i], err = url.PathUnescape(parts[i])
		valid = valid && err == nil
	}
	if !valid || (len(parts) != 3 && len(parts) != 5) {
		return nil, fmt.Errorf("selection %q: want CLUSTER/NAMESPACE/WORKLOAD", id)
	}
	return &flow.Vertex{
		Cluster: parts[0], Namespace: parts[1], Workload: parts[2], Kind: at(parts, 3), Host: at(parts, 4),
	}, nil
}

// addChoices includes the current values, which may have no traffic.
func (v *mapView) addChoices(m *mesh, g flow.Graph) {
	namespaces := map[string]bool{v.Filter.Namespace: true}
	clusters := map[string]bool{v.Filter.Cluster: true}
	for _, e := range g.Edges {
		namespaces[e.From.Namespace], namespaces[e.To.Namespace] = true, true
	}
	for _, c := range m.clusters {
		clusters[c.Name] = true
	}
	delete(namespaces, "")
	delete(clusters, "")
	v.Namespaces = slices.Sorted(maps.Keys(namespaces))
	v.Clusters = slices.Sorted(maps.Keys(clusters))
}

func hiddenText(m *servicemap.Map, omitted int) string {
	var parts []string
	if m.Collapsed > 0 {
		parts = append(parts, plural(m.Collapsed, "workload")+
			" grouped by namespace: select one to open it, or + to expand it here.")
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
	expanded     []string
}

func (b *mapBuilder) draw(v *mapView) {
	v.Width = b.Width
	v.Height = b.Height
	v.Dense = len(b.Links) > denseLinks
	cards := b.r.mesh.clusterCards()
	for _, l := range b.Lanes {
		lane := mapLane{Box: l.Box, clusterTag: b.r.mesh.tag(l.Cluster)}
		lane.Name = cmp.Or(lane.Name, "outside the mesh")
		if i := slices.IndexFunc(cards, func(c clusterCard) bool { return c.Name == l.Cluster }); i >= 0 && cards[i].Tone != good {
			lane.State = cards[i].State
			lane.Tone = cards[i].Tone
		}
		lane.Unqueried = l.Cluster != "" && b.r.mesh.viewOf(l.Cluster) == nil
		v.Lanes = append(v.Lanes, lane)
	}
	for _, f := range b.Frames {
		title := clip(63, f.Namespace)
		if f.Namespace == servicemap.External {
			title = "external hosts"
		}
		v.Frames = append(v.Frames, mapFrame{f.Box, title, b.r.mesh.tag(f.Cluster).Color})
		if slices.Contains(b.expanded, f.Namespace) {
			v.Toggles = append(v.Toggles, b.toggle(f.Cluster, f.Namespace, title, f.X+f.W-26, f.Y+3))
		}
	}
	near := map[flow.Vertex]bool{}
	for _, l := range b.Links {
		link := b.link(l)
		if b.touches(l.From, l.To) {
			link.Class += " selected"
			near[l.From], near[l.To] = true, true
		}
		v.Links = append(v.Links, link)
		if l.Failing {
			v.Failing = append(v.Failing, link)
		}
	}
	slices.SortStableFunc(v.Failing, func(a, b mapLink) int { return severity(b.Tally) - severity(a.Tally) })
	v.MoreFailing = max(0, len(v.Failing)-maxFailing)
	v.Failing = v.Failing[:len(v.Failing)-v.MoreFailing]

	v.Listed = slices.Clone(v.Links)
	slices.SortStableFunc(v.Listed, func(a, b mapLink) int { return severity(b.Tally) - severity(a.Tally) })
	v.MoreListed = max(0, len(v.Listed)-maxListed)
	v.Listed = v.Listed[:len(v.Listed)-v.MoreListed]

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
		if c.Workload == "" {
			namespace := cmp.Or(c.Namespace, servicemap.External)
			v.Toggles = append(v.Toggles, b.toggle(c.Cluster, namespace, c.Title, c.X+c.W-27, c.Y+c.H/2-10))
		}
	}

	for i, l := range v.Links {
		if len(near) > 0 && !b.touches(l.From, l.To) {
			v.Links[i].Class += " faded"
		}
		from := &v.Cards[slices.IndexFunc(v.Cards, func(c mapCard) bool { return c.ID == l.FromID })]
		from.Links = append(from.Links, v.Links[i])
	}
}

// touches reports whether traffic belongs to the selection.
func (b *mapBuilder) touches(from, to flow.Vertex) bool {
	if b.to != nil {
		return servicemap.Contains(*b.selected, from) && servicemap.Contains(*b.to, to)
	}
	return b.selected != nil && (servicemap.Contains(*b.selected, from) || servicemap.Contains(*b.selected, to))
}

// toggle applies to a namespace in all clusters.
func (b *mapBuilder) toggle(cluster, namespace, title string, x, y int) mapToggle {
	t := mapToggle{X: x, Y: y, ID: elementID("toggle", cluster, namespace), Label: "Collapse " + title, Icon: "minus"}
	expanded := slices.DeleteFunc(slices.Clone(b.expanded), func(name string) bool { return name == namespace })
	if len(expanded) == len(b.expanded) {
		t.Label = "Expand " + title
		t.Icon = "plus"
		expanded = append(expanded, namespace)
	}
	t.Link = relink("/map", b.r.query, "expand", strings.Join(expanded, ","))
	return t
}

func (b *mapBuilder) card(c *servicemap.Card) mapCard {
	traffic := ratesOf(cmp.Or(c.In, c.Out), b.window)
	card := mapCard{
		Box: c.Box, ID: elementID(c.Vertex), Color: b.r.mesh.tag(c.Cluster).Color, Tone: traffic.Tone,
		Title: c.Title, Subtitle: cmp.Or(traffic.Main, traffic.Drops), Icon: "workload", Middle: c.H / 2,
		Link:  relink("/map", b.r.query, "select", vertexID(c.Vertex), "to", ""),
		Label: sentence(strings.TrimPrefix(c.Cluster+"/"+linkEnd(c.Vertex, vertexName), "/"), traffic),
	}
	if c.Failing {
		card.Tone = bad
	}
	switch {
	case c.Workload == "" && c.Namespace != "":
		card.Icon, card.Subtitle, card.Navigates = "group", plural(c.Workloads, "workload"), true
		card.Link = relink("/map", b.r.query, "namespace", c.Namespace, "select", "", "to", "", "expand", "")
	case c.Workload == "":
		card.Icon, card.Subtitle = "host", plural(c.Workloads, "name")
	case c.Kind != "":
		card.Icon, card.Subtitle = "gateway", strings.TrimSuffix(clip(12, c.Kind)+" · "+traffic.Main, " · ")
	case c.Namespace == "":
		card.Icon = "host"
	}
	return card
}

// linkEnd names a collapsed namespace, and leaves the others to name.
func linkEnd(v flow.Vertex, name func(flow.Vertex) string) string {
	if v.Workload == "" && v.Namespace != "" {
		return v.Namespace
	}
	return name(v)
}

func (b *mapBuilder) link(l *servicemap.Link) mapLink {
	traffic := ratesOf(l.Tally, b.window)
	link := mapLink{
		Link: l, ID: elementID(l.From, l.To), FromID: elementID(l.From), ToID: elementID(l.To),
		Name: linkEnd(l.From, vertexName) + " → " + linkEnd(l.To, vertexName), Text: traffic.Main, Marker: "local",
		Href:   relink("/map", b.r.query, "select", vertexID(l.From), "to", vertexID(l.To)),
		Source: b.r.mesh.vertexView(l.From), Destination: b.r.mesh.vertexView(l.To), Rates: traffic,
	}
	link.Label = sentence(linkEnd(l.From, shortName)+" → "+linkEnd(l.To, shortName), traffic)
	perSecond := float64(max(l.Requests, l.Connections)) / max(b.window, time.Second).Seconds()
	link.Stroke = math.Round(10*min(1.2+0.8*math.Log10(1+perSecond), 3.5)) / 10
	switch {
	case l.Drops > 0:
		link.Text = traffic.Drops
		link.Marker = "bad"
	case traffic.Errors != "":
		link.Text = traffic.Errors + " " + traffic.ErrorKind
		link.Marker = "warn"
		if l.Failing {
			link.Marker = "bad"
		}
	case l.From.Cluster != l.To.Cluster:
		link.Marker = "remote"
	}
	link.Class = link.Marker

	const padding, runeWidth = 10, 6
	link.Text = clip((servicemap.LabelWidth-padding)/runeWidth, link.Text)
	link.TextWidth = padding + runeWidth*utf8.RuneCountInString(link.Text)
	link.BoxX = -link.TextWidth
	if l.PointsLeft {
		link.BoxX = -servicemap.LabelWidth
	}
	link.TextX = link.BoxX + link.TextWidth/2
	return link
}

// sentence is a tooltip and accessible name.
func sentence(subject string, r rates) string {
	if r.Errors != "" {
		r.Errors += " " + r.ErrorKind
	}
	return strings.Join(slices.DeleteFunc([]string{subject, r.Main, r.Errors, r.Drops}, func(s string) bool { return s == "" }), ", ")
}

// panel uses all edges, including those that the map hides or collapses.
func (b *mapBuilder) panel(edges []flow.Edge) *mapPanel {
	m := b.r.mesh
	selected := *b.selected
	p := &mapPanel{Title: m.vertexView(selected), Close: relink("/map", b.r.query, "select", "", "to", "")}
	denials := sync.OnceValue(b.denials)
	section := func(title string, inbound bool, keep func(flow.Edge) bool) {
		kept := slices.DeleteFunc(slices.Clone(edges), func(e flow.Edge) bool { return !keep(e) })
		links := failedFirst(kept)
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
	if selected.Kind != "" {
		p.Routes = link("/gateways", "q", selected.Kind+"/"+vertexName(selected))
	}
	if b.to != nil {
		to := m.vertexView(*b.to)
		p.To, p.Flows = &to, flowsBetween(selected, *b.to)
		section("Traffic", false, func(e flow.Edge) bool { return b.touches(e.From, e.To) })
		return p
	}
	p.Flows = link("/flows", vertexFilters("", selected)...)
	section("Inbound", true, func(e flow.Edge) bool { return servicemap.Contains(selected, e.To) })
	section("Outbound", false, func(e flow.Edge) bool { return servicemap.Contains(selected, e.From) })
	return p
}

// denials returns the selection's latest denials, oldest first. The graph only
// counts them, and does not name their policies.
func (b *mapBuilder) denials() []*flow.Record {
	end := func(v flow.Vertex) flow.EndFilter {
		q := url.Values{}
		v.Host = "" // Denials of all external hosts are found, and deniedBy selects.
		for pair := range slices.Chunk(vertexFilters("", asRecorded(v)), 2) {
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
		to := r.Destination.Vertex()
		if l.To.Host != "" {
			to.Host = cmp.Or(r.Destination.Host(), servicemap.Unnamed)
		}
		if r.Source.Vertex() == asRecorded(l.From) && to == asRecorded(l.To) {
			return policyLinks(r)
		}
	}
	return nil
}
