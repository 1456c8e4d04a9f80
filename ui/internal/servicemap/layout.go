package servicemap

import (
	"cmp"
	"maps"
	"slices"

	"causeway/flow"
)

// grid holds the dimensions of a layout, in pixels. Each cluster is a horizontal
// lane, and calls go from left to right. Links run in the gaps between cards.
type grid struct{ cardW, cardH, gapX, gapY int }

var (
	roomy   = grid{cardW: 184, cardH: 54, gapX: 116, gapY: 18}
	compact = grid{cardW: 168, cardH: 42, gapX: 24, gapY: 10}
)

const (
	lanePadding = 24
	laneHeader  = 34
	laneGap     = 14
	// A graph that needs more columns or rows in a lane is packed instead of layered.
	maxColumns    = 8
	maxRows       = 9
	packedColumns = 10
	// maxWidened is the width up to which a map is still readable when it is fitted.
	maxWidened = 1800
)

// name is a vertex without its cluster. A workload is in the same column in
// every cluster.
type name struct{ namespace, workload string }

func nameOf(v flow.Vertex) name { return name{v.Namespace, v.Workload} }

func (m *Map) layOut(cards map[flow.Vertex]*Card) {
	depth, order := layers(m.Cards, m.Links)
	lanes := map[string][]*Card{}
	for _, c := range m.Cards {
		lanes[c.Cluster] = append(lanes[c.Cluster], c)
	}
	layered := true
	for _, lane := range lanes {
		slices.SortFunc(lane, func(a, b *Card) int { return order[nameOf(a.Vertex)] - order[nameOf(b.Vertex)] })
		rows := map[int]int{}
		for _, c := range lane {
			c.column = depth[nameOf(c.Vertex)]
			rows[c.column]++
			layered = layered && c.column < maxColumns && rows[c.column] <= maxRows
		}
	}
	g := roomy
	if !layered {
		g = compact
		for _, lane := range lanes {
			pack(lane)
		}
	}
	g = g.widened(lanes)
	for _, c := range m.Cards {
		m.Width = max(m.Width, 2*lanePadding+c.column*(g.cardW+g.gapX)+g.cardW)
	}
	// What is outside the mesh has no cluster, and comes last.
	clusters := slices.Sorted(maps.Keys(lanes))
	if len(clusters) > 0 && clusters[0] == "" {
		clusters = append(clusters[1:], "")
	}
	for _, cluster := range clusters {
		m.addLane(g, cluster, lanes[cluster])
	}
	m.Height = max(0, m.Height-laneGap)
	m.route(g, cards, layered)
}

// widened spreads the columns of a tall map towards the shape of a window.
func (g grid) widened(lanes map[string][]*Card) grid {
	gaps, height := 0, 0
	for _, lane := range lanes {
		heights, rows := map[int]int{}, 0
		for _, c := range lane {
			heights[c.column]++
			gaps, rows = max(gaps, c.column), max(rows, heights[c.column])
		}
		height += laneHeader + laneGap + rows*(g.cardH+g.gapY)
	}
	if gaps > 0 {
		g.gapX = min(max((min(2*height, maxWidened)-(gaps+1)*g.cardW)/gaps, g.gapX), 3*g.gapX)
	}
	return g
}

// pack fills columns in the order of names, which makes a card easy to find.
func pack(lane []*Card) {
	slices.SortFunc(lane, func(a, b *Card) int { return compare(a.Vertex, b.Vertex) })
	rows := (len(lane) + packedColumns - 1) / packedColumns
	for i, c := range lane {
		c.column = i / rows
	}
}

// addLane centers each column by whole rows, so that the gaps line up.
func (m *Map) addLane(g grid, cluster string, cards []*Card) {
	heights, rows := map[int]int{}, 0
	for _, c := range cards {
		heights[c.column]++
		rows = max(rows, heights[c.column])
	}
	placed := map[int]int{}
	for _, c := range cards {
		row := (rows-heights[c.column])/2 + placed[c.column]
		placed[c.column]++
		c.Box = Box{lanePadding + c.column*(g.cardW+g.gapX), m.Height + laneHeader + row*(g.cardH+g.gapY), g.cardW, g.cardH}
	}
	lane := Lane{cluster, Box{0, m.Height, m.Width, laneHeader + rows*(g.cardH+g.gapY) + 2}}
	m.Lanes, m.Height = append(m.Lanes, lane), m.Height+lane.H+laneGap
}

// layers returns each name's call depth, and an order that puts callees near
// their callers.
func layers(cards []*Card, links []*Link) (depth, order map[name]int) {
	callees, callers := map[name][]name{}, map[name][]name{}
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

	position, byDepth := map[name]float64{}, map[int][]name{}
	for _, n := range names {
		byDepth[depth[n]] = append(byDepth[depth[n]], n)
	}
	order = map[name]int{}
	for _, d := range slices.Sorted(maps.Keys(byDepth)) {
		layer, center := byDepth[d], map[name]float64{}
		for _, n := range layer {
			for _, caller := range callers[n] {
				center[n] += position[caller] / float64(len(callers[n]))
			}
		}
		slices.SortStableFunc(layer, func(a, b name) int { return cmp.Compare(center[a], center[b]) })
		for i, n := range layer {
			position[n], order[n] = float64(i)-float64(len(layer)-1)/2, len(order)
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
		index[n], sorted = len(sorted), append(sorted, n)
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
