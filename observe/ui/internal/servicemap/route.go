package servicemap

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"causeway/observe/flow"
)

type point struct{ x, y int }

const (
	// trackGap is the distance between links that pass a column side by side.
	trackGap = 4
	// sharingCost is the detour that a link accepts to get a track of its own.
	sharingCost = 120
	// The arc of a link within a column grows with its length, so that arcs nest.
	minBulge, maxBulge = 20, 88
)

// crossing is the part of a link in the gap on the right of a column.
type crossing struct {
	link *Link
	gap  int
	// a is where the link enters the gap, and b where it leaves.
	a, b point
	// arc is set if both are on the same column, and last if b is the arrowhead.
	arc, last bool
	// slot is where the link passes the gap's labels, or nil if it ignores them.
	slot *slot
}

// route draws each link between the facing sides of its cards, or as an arc on
// the right of their column. It labels the failed links, or all if there is room.
func (m *Map) route(g grid, columns []column, cards map[flow.Vertex]*Card) {
	crossings := m.crossings(columns, cards)
	m.placeLabels(g, columns, crossings)

	for _, c := range crossings {
		if c.link.Path == "" {
			c.link.Path = fmt.Sprintf("M%d %d", c.a.x, c.a.y)
		} else {
			c.link.Path += fmt.Sprintf("H%d", c.a.x)
		}
		c.link.Path += c.path(m.Height)
	}
}

// crossings returns those of each link in turn, from its source to its destination.
func (m *Map) crossings(columns []column, cards map[flow.Vertex]*Card) (all []*crossing) {
	starts, ends := m.anchors(cards)
	passages := m.passages(columns)
	for _, l := range m.Links {
		from := cards[l.From].column
		to := cards[l.To].column
		a := starts[l]
		b := ends[l]
		step := cmp.Compare(to, from)
		for i := from + step; i != to; i += step {
			y := passages[i].take(a.y, b.y)
			in := point{columns[i].x, y}
			out := point{columns[i].x + columns[i].w, y}
			if step < 0 {
				in, out = out, in
			}
			all = append(all, &crossing{link: l, gap: min(i, i-step), a: a, b: in})
			a = out
		}
		all = append(all, &crossing{link: l, gap: min(to, to-step), a: a, b: b, arc: step == 0, last: true})
	}
	return all
}

// path returns the path data from a to b, in a map of a height.
func (c *crossing) path(height int) string {
	a := c.a
	b := c.b
	switch {
	case c.slot == nil && c.arc:
		x := a.x + minBulge + (maxBulge-minBulge)*distance(a.y, b.y)/height
		return fmt.Sprintf("C%d %d %d %d %d %d", x, a.y, x, b.y, b.x, b.y)
	case c.slot == nil:
		return curve(a, b)
	}

	in := point{c.slot.right - LabelWidth, c.slot.y}
	out := point{c.slot.right, c.slot.y}
	switch {
	case c.arc: // It turns just beyond its label, and returns through it.
		x := out.x + minBulge
		return fmt.Sprintf("C%d %d %d %d %d %dL%d %d%s", x, a.y, x, out.y, out.x, out.y, in.x, in.y, curve(in, b))
	case b.x < a.x:
		in, out = out, in
	}
	return fmt.Sprintf("%sL%d %d%s", curve(a, in), out.x, out.y, curve(out, b))
}

func distance(a, b int) int { return max(a-b, b-a) }

// passage counts the links on each track across a column. A track that a card or
// a heading is on has -1.
type passage []int

func (m *Map) passages(columns []column) []passage {
	all := make([]passage, len(columns))
	for i := range all {
		all[i] = make(passage, m.Height/trackGap+1)
	}
	block := func(column, top, bottom int) {
		for track := top/trackGap + 1; track*trackGap < bottom; track++ {
			all[column][track] = -1
		}
	}
	for _, c := range m.Cards {
		block(c.column, c.Y-trackGap, c.Y+c.H+trackGap)
	}
	for _, f := range m.Frames {
		block(slices.IndexFunc(columns, func(c column) bool { return c.x > f.X }), f.Y-trackGap, f.Y+frameHeader)
	}
	return all
}

// take returns the height at which a link crosses on its way between two heights.
func (p passage) take(from, to int) int {
	best := 0
	lowest := math.MaxInt
	for track, links := range p {
		y := track * trackGap
		// Of the tracks that are no detour, the one that bends the link least is best.
		if cost := distance(y, from)*9/8 + distance(y, to) + links*sharingCost; links >= 0 && cost < lowest {
			best = track
			lowest = cost
		}
	}
	p[best]++
	return best * trackGap
}

// anchors spreads a card's links over its sides, in the order of their other ends.
func (m *Map) anchors(cards map[flow.Vertex]*Card) (starts, ends map[*Link]point) {
	type side struct {
		*Card
		right bool
	}
	type anchor struct {
		link   *Link
		in     map[*Link]point
		otherY int
	}
	starts, ends = map[*Link]point{}, map[*Link]point{}
	bySide := map[side][]anchor{}
	for _, l := range m.Links {
		from := cards[l.From]
		to := cards[l.To]
		start := side{from, to.column >= from.column}
		end := side{to, to.column <= from.column}
		bySide[start] = append(bySide[start], anchor{l, starts, to.Y})
		bySide[end] = append(bySide[end], anchor{l, ends, from.Y})
	}
	for s, anchors := range bySide {
		slices.SortStableFunc(anchors, func(a, b anchor) int { return a.otherY - b.otherY })
		x := s.X
		gaps := len(anchors) - 1
		if s.right {
			x += s.W
		}
		height := min(11*gaps, s.H-12)
		for i, a := range anchors {
			a.in[a.link] = point{x, s.Y + (s.H-height)/2 + height*i/max(gaps, 1)}
		}
	}
	return starts, ends
}

// curve returns a cubic Bézier segment that is horizontal at both ends.
func curve(a, b point) string {
	middle := (a.x + b.x) / 2
	return fmt.Sprintf("C%d %d %d %d %d %d", middle, a.y, middle, b.y, b.x, b.y)
}
