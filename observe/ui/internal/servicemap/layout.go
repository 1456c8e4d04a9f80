package servicemap

import (
	"cmp"
	"maps"
	"slices"

	"causeway/observe/flow"
)

// grid holds the dimensions of a layout, in pixels. Each cluster is a horizontal
// lane, and calls go from left to right. Links run in the gaps between cards.
type grid struct {
	cardH, gapX, gapY int
	// tail is the distance from a label to the next column.
	tail int
	// cardLabels is the number of links to one card that can have labels.
	cardLabels int
}

var (
	roomy   = grid{cardH: 42, gapX: 184, gapY: 16, tail: 30, cardLabels: 6}
	compact = grid{cardH: 40, gapX: 136, gapY: 16, tail: 16, cardLabels: 3}
)

const (
	lanePadding  = 24
	laneHeader   = 34
	laneGap      = 12
	framePadding = 10
	frameHeader  = 26
	// In a deeper graph, layers share columns. One that then needs more rows in a
	// lane is packed instead of layered.
	maxColumns    = 8
	maxRows       = 9
	packedColumns = 7
	// maxWidened is the width up to which a map is still readable when it is fitted.
	maxWidened = 1800
	maxGap     = 300
)

// nameOf returns a vertex without its cluster. In a layered map, a workload is in
// the same column in every cluster.
func nameOf(v flow.Vertex) name {
	v.Cluster = ""
	return name(v)
}

type name flow.Vertex

// column is the horizontal extent of its cards.
type column struct{ x, w int }

func (m *Map) layOut(cards map[flow.Vertex]*Card) {
	depth, order := layers(m.Cards, m.Links)
	lanes := map[string][]*Card{}
	for _, c := range m.Cards {
		lanes[c.Cluster] = append(lanes[c.Cluster], c)
	}
	layerCount := maxColumns
	for _, d := range depth {
		layerCount = max(layerCount, d+1)
	}
	layered := true
	for _, lane := range lanes {
		slices.SortFunc(lane, func(a, b *Card) int { return order[nameOf(a.Vertex)] - order[nameOf(b.Vertex)] })
		rows := map[int]int{}
		for _, c := range lane {
			// Rounding up leaves the first column to the clients.
			c.column = (depth[nameOf(c.Vertex)]*(maxColumns-1) + layerCount - 2) / (layerCount - 1)
			rows[c.column]++
			layered = layered && rows[c.column] <= maxRows
		}
	}
	g := roomy
	if !layered || layerCount > maxColumns {
		g = compact
	}
	if !layered {
		for _, lane := range lanes {
			pack(lane)
		}
	}
	// What is outside the mesh has no cluster, and comes last.
	clusters := slices.Sorted(maps.Keys(lanes))
	if len(clusters) > 0 && clusters[0] == "" {
		clusters = append(clusters[1:], "")
	}
	var frames [][]*Card
	for _, cluster := range clusters {
		frames = append(frames, m.addLane(g, cluster, lanes[cluster])...)
	}
	m.Height = max(0, m.Height-laneGap)
	columns := m.placeColumns(g, cards)
	for i, members := range frames {
		first, last := span(members)
		f := &m.Frames[i]
		f.X = columns[first].x - framePadding
		f.W = columns[last].x + columns[last].w + framePadding - f.X
	}
	m.route(g, columns, cards)
}

// placeColumns makes each column as wide as its longest title, and spreads those
// of a tall map towards the shape of a window.
func (m *Map) placeColumns(g grid, cards map[flow.Vertex]*Card) (columns []column) {
	for _, c := range m.Cards {
		for len(columns) <= c.column {
			columns = append(columns, column{})
		}
		columns[c.column].w = max(columns[c.column].w, c.width())
	}
	spare := min(2*m.Height, maxWidened)
	for _, c := range columns {
		spare -= c.w
	}
	gap := min(max(spare/max(len(columns)-1, 1), g.gapX), maxGap)
	x := lanePadding
	for i := range columns {
		columns[i].x, x = x, x+columns[i].w+gap
		m.Width = x - gap + lanePadding
	}

	// Links within the last column need a gap on its right.
	last := len(columns) - 1
	if slices.ContainsFunc(m.Links, func(l *Link) bool { return cards[l.From].column == last && cards[l.To].column == last }) {
		m.Width += g.gapX - g.tail
	}

	for _, c := range m.Cards {
		c.X = columns[c.column].x
		c.W = columns[c.column].w
	}
	for i := range m.Lanes {
		m.Lanes[i].W = m.Width
	}
	return columns
}

// blocks splits a lane into the cards of each frame, and single other cards.
func blocks(lane []*Card) (all [][]*Card) {
	index := map[string]int{}
	for _, c := range lane {
		if i, ok := index[c.frame()]; ok && c.frame() != "" {
			all[i] = append(all[i], c)
		} else {
			index[c.frame()], all = len(all), append(all, []*Card{c})
		}
	}
	return all
}

// frame returns the namespace of the frame that a card is in, or "".
func (c *Card) frame() string {
	if c.Workload == "" {
		return ""
	}
	return groupOf(c.Vertex)
}

// span returns the first and last column of some cards.
func span(cards []*Card) (first, last int) {
	first = cards[0].column
	for _, c := range cards {
		first = min(first, c.column)
		last = max(last, c.column)
	}
	return first, last
}

// pack fills columns in the order of calls, so that most links still point right.
// A frame that does not fit into the rest of a column begins a new one.
func pack(lane []*Card) {
	rows := max(3, (len(lane)+packedColumns-1)/packedColumns)
	next := 0
	for _, block := range blocks(lane) {
		if next%rows+len(block) > rows {
			next = (next + rows - 1) / rows * rows
		}
		for _, c := range block {
			c.column = next / rows
			next++
		}
		if len(block) > rows {
			next = (next + rows - 1) / rows * rows
		}
	}
}

// addLane stacks frames and then the other cards, each as high as its columns
// allow. It returns the cards of the frames that it adds.
func (m *Map) addLane(g grid, cluster string, cards []*Card) (frames [][]*Card) {
	top := m.Height + laneHeader
	pitch := g.cardH + g.gapY
	// used has the height that is taken in each column.
	used := map[int]int{}
	framed := map[int]bool{}
	height := 0
	for _, block := range blocks(cards) {
		if block[0].frame() == "" {
			continue
		}
		first, last := span(block)
		y := 0
		counts := map[int]int{}
		rows := 0
		for i := first; i <= last; i++ {
			y = max(y, used[i])
		}
		for _, c := range block {
			counts[c.column]++
			rows = max(rows, counts[c.column])
		}
		placed := map[int]int{}
		for _, c := range block {
			c.Y = top + y + frameHeader + (rows-counts[c.column])*pitch/2 + placed[c.column]*pitch
			c.H = g.cardH
			placed[c.column]++
		}
		h := frameHeader + rows*pitch - g.gapY + framePadding
		for i := first; i <= last; i++ {
			used[i] = y + h + g.gapY
			framed[i] = true
		}
		m.Frames = append(m.Frames, Frame{cluster, block[0].frame(), Box{Y: top + y, H: h}})
		frames = append(frames, block)
	}
	for _, c := range cards {
		if c.frame() == "" {
			c.Y = top + used[c.column]
			c.H = g.cardH
			used[c.column] += pitch
		}
		height = max(height, used[c.column])
	}
	for _, c := range cards {
		if !framed[c.column] {
			c.Y += (height - used[c.column]) / 2
		}
	}
	lane := Lane{cluster, Box{Y: m.Height, H: laneHeader + height}}
	m.Lanes = append(m.Lanes, lane)
	m.Height = m.Height + lane.H + laneGap
	return frames
}

// layers returns each name's call depth, and an order that puts callees near
// their callers.
func layers(cards []*Card, links []*Link) (depth, order map[name]int) {
	callees := map[name][]name{}
	callers := map[name][]name{}
	for _, l := range links {
		if from, to := nameOf(l.From), nameOf(l.To); from != to && !slices.Contains(callees[from], to) {
			callees[from], callers[to] = append(callees[from], to), append(callers[to], from)
		}
	}
	var names []name
	for _, c := range cards {
		names = append(names, nameOf(c.Vertex))
	}
	names = slices.Compact(names)
	depth = depths(names, callees, callers)

	position := map[name]float64{}
	byDepth := map[int][]name{}
	for _, n := range names {
		byDepth[depth[n]] = append(byDepth[depth[n]], n)
	}
	order = map[name]int{}
	for _, d := range slices.Sorted(maps.Keys(byDepth)) {
		layer := byDepth[d]
		center := map[name]float64{}
		for _, n := range layer {
			for _, caller := range callers[n] {
				center[n] += position[caller] / float64(len(callers[n]))
			}
		}
		slices.SortStableFunc(layer, func(a, b name) int { return cmp.Compare(center[a], center[b]) })
		for i, n := range layer {
			position[n] = float64(i) - float64(len(layer)-1)/2
			order[n] = len(order)
		}
	}
	return depth, order
}

// depths returns the longest path to each name, without the calls that close a cycle.
func depths(names []name, callees, callers map[name][]name) map[name]int {
	var sorted []name // topologically, in reverse
	index := map[name]int{}
	var visit func(name)
	visit = func(n name) {
		if _, seen := index[n]; seen {
			return
		}
		index[n] = -1
		for _, callee := range callees[n] {
			visit(callee)
		}
		index[n] = len(sorted)
		sorted = append(sorted, n)
	}
	for _, roots := range []bool{true, false} {
		for _, n := range names {
			if len(callers[n]) == 0 == roots {
				visit(n)
			}
		}
	}
	depth := map[name]int{}
	for _, n := range slices.Backward(sorted) {
		for _, callee := range callees[n] {
			if index[callee] < index[n] {
				depth[callee] = max(depth[callee], depth[n]+1)
			}
		}
	}
	// A client moves next to what it calls, which keeps its links short.
	for _, n := range names {
		if len(callers[n]) == 0 && len(callees[n]) > 0 {
			depth[n] = depth[slices.MinFunc(callees[n], func(a, b name) int { return depth[a] - depth[b] })] - 1
		}
	}
	return depth
}
