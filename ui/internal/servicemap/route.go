package servicemap

import (
	"fmt"
	"slices"

	"causeway/flow"
)

// The space that a link's label needs.
const labelW, labelH = 82, 24

// maxLabeled is the number of links beyond which only failing ones get a label.
const maxLabeled = 40

type point struct{ x, y int }

// route draws each link from the right side of one card to the left side of
// another. If labels is set, it also finds free places for them.
func (m *Map) route(g grid, cards map[flow.Vertex]*Card, labels bool) {
	starts := m.anchors(cards, func(l *Link) (own, other flow.Vertex) { return l.From, l.To })
	ends := m.anchors(cards, func(l *Link) (own, other flow.Vertex) { return l.To, l.From })
	places := map[*Link][]point{}
	for _, l := range m.Links {
		from, to := cards[l.From], cards[l.To]
		a, b := point{from.X + from.W, starts[l]}, point{to.X, ends[l]}
		if to.column == from.column+1 {
			l.Path, places[l] = fmt.Sprintf("M%d %d%s", a.x, a.y, curve(a, b)), along(a, b)
			continue
		}
		// Other links follow the gap above or below the destination's row.
		y := to.Y - g.gapY/2
		if a.y > b.y {
			y = to.Y + to.H + g.gapY/2
		}
		if to.column > from.column {
			in, out := point{a.x + g.gapX, y}, point{b.x - g.gapX, y}
			l.Path = fmt.Sprintf("M%d %d%sH%d%s", a.x, a.y, curve(a, in), out.x, curve(out, b))
			places[l] = append(along(a, in), along(out, b)...)
			continue
		}
		turn := min(g.gapX/2, 28)
		l.Path = fmt.Sprintf("M%d %dC%d %d %d %d %d %dH%dC%d %d %d %d %d %d",
			a.x, a.y, a.x+turn, a.y, a.x+turn, y, a.x, y, b.x, b.x-turn, y, b.x-turn, b.y, b.x, b.y)
		places[l] = []point{{(a.x + b.x) / 2, y}}
	}
	if labels {
		m.placeLabels(places)
	}
}

// anchors spreads a card's links over its side, in the order of their other ends.
func (m *Map) anchors(cards map[flow.Vertex]*Card, ends func(*Link) (own, other flow.Vertex)) map[*Link]int {
	byCard, y := map[*Card][]*Link{}, map[*Link]int{}
	for _, l := range m.Links {
		own, _ := ends(l)
		byCard[cards[own]] = append(byCard[cards[own]], l)
	}
	otherY := func(l *Link) int {
		_, other := ends(l)
		return cards[other].Y
	}
	for c, links := range byCard {
		slices.SortStableFunc(links, func(a, b *Link) int { return otherY(a) - otherY(b) })
		gaps := len(links) - 1
		span := min(11*gaps, c.H-16)
		for i, l := range links {
			y[l] = c.Y + (c.H-span)/2 + span*i/max(gaps, 1)
		}
	}
	return y
}

// curve returns a cubic Bézier segment that is horizontal at both ends.
func curve(a, b point) string {
	middle := (a.x + b.x) / 2
	return fmt.Sprintf("C%d %d %d %d %d %d", middle, a.y, middle, b.y, b.x, b.y)
}

// along returns points on curve(a, b), the best for a label first.
func along(a, b point) (points []point) {
	for _, t := range []float64{0.5, 0.4, 0.6, 0.3, 0.7} {
		x, y := 1.5*t*(1-t)+t*t*t, 3*t*t-2*t*t*t
		points = append(points, point{a.x + int(x*float64(b.x-a.x)), a.y + int(y*float64(b.y-a.y))})
	}
	return points
}

// placeLabels gives links with drops or errors the first choice.
func (m *Map) placeLabels(places map[*Link][]point) {
	var taken []point
	free := func(p point) bool {
		return !slices.ContainsFunc(taken, func(o point) bool { return max(p.x-o.x, o.x-p.x) < labelW && max(p.y-o.y, o.y-p.y) < labelH })
	}
	for _, failing := range []bool{true, false} {
		for _, l := range m.Links {
			if l.Drops+l.Errors > 0 != failing || !failing && len(m.Links) > maxLabeled {
				continue
			}
			if i := slices.IndexFunc(places[l], free); i >= 0 {
				p := places[l][i]
				l.LabelX, l.LabelY, l.Labeled, taken = p.x, p.y, true, append(taken, p)
			}
		}
	}
}
