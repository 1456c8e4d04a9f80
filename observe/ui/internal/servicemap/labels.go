package servicemap

import (
	"cmp"
	"slices"

	"causeway/observe/flow"
)

// LabelWidth and LabelHeight are the largest size of a link's label.
const LabelWidth, LabelHeight = 100, 18

const (
	// maxLabeled is the number of links beyond which only failing ones get a label.
	maxLabeled = 40
	// labelPitch is the height that a link takes with its label, and linePitch without.
	labelPitch, linePitch = LabelHeight + 2, 6
)

// slot is a horizontal piece of a link, as wide as a label. A gap's slots are stacked
// just before the next column, or just after the previous one if the link ends there.
// A label is therefore near its arrowhead, and not beside another column's cards.
type slot struct {
	right, y, height int
}

// placeLabels sets the crossings' slots and the links' labels.
func (m *Map) placeLabels(g grid, columns []column, crossings []*crossing) {
	for gap, slotted := range m.chooseSlots(g, crossings) {
		right := columns[gap].x + columns[gap].w + g.gapX - g.tail
		if gap+1 < len(columns) {
			right = columns[gap+1].x - g.tail
		}

		slices.SortStableFunc(slotted, func(a, b *crossing) int { return cmp.Compare(a.slot.y, b.slot.y) })
		var slots []*slot
		for _, c := range slotted {
			c.slot.right = right
			if c.pointsLeft() {
				c.slot.right = c.b.x + g.tail + LabelWidth
			}
			slots = append(slots, c.slot)
		}
		spread(slots, m.Height)

		for _, c := range slotted {
			if c.slot.height == labelPitch {
				c.link.LabelX = c.slot.right
				c.link.PointsLeft = c.pointsLeft()
				c.link.LabelY = c.slot.y
				c.link.Labeled = true
			}
		}
	}
}

// chooseSlots returns the crossings that get a slot, by gap. Links with failures have
// the first choice or, in a crowded map, the only one.
func (m *Map) chooseSlots(g grid, crossings []*crossing) map[int][]*crossing {
	byGap := map[int][]*crossing{}
	used := map[int]int{}
	labels := map[flow.Vertex]int{}
	take := func(c *crossing, height int) bool {
		if c.slot != nil || used[c.gap]+height > m.Height {
			return false
		}
		c.slot = &slot{y: c.preferredY(), height: height}
		used[c.gap] += height
		byGap[c.gap] = append(byGap[c.gap], c)
		return true
	}
	label := func(wanted func(*Link) bool) {
		for _, c := range crossings {
			if !c.last || !wanted(c.link) || labels[c.link.To] >= g.cardLabels {
				continue
			}
			if take(c, labelPitch) {
				labels[c.link.To]++
			}
		}
	}

	label(func(l *Link) bool { return failed(l.Tally) })
	if g != roomy || len(m.Links) > maxLabeled {
		return byGap
	}
	label(func(*Link) bool { return true })

	// The other links pass between the labels, so that none runs under another's.
	for _, c := range crossings {
		if !c.arc {
			take(c, linePitch)
		}
	}
	return byGap
}

// pointsLeft reports whether the link ends at the column on the gap's left.
func (c *crossing) pointsLeft() bool { return c.last && c.b.x <= c.a.x }

// preferredY is the height at which links do not cross between a slot and the nearer column.
func (c *crossing) preferredY() int {
	if c.b.x < c.a.x && !c.last {
		return c.a.y
	}
	return c.b.y
}

// spread moves sorted slots apart, each as little as possible, within a height that
// has room for all. Slots that overlap form a stack around their mean position.
func spread(slots []*slot, height int) {
	// tops is the sum of the positions that a stack's slots would prefer for its top.
	type stack struct{ count, height, tops int }
	top := func(s stack) int { return max(0, min(s.tops/s.count, height-s.height)) }

	var stacks []stack
	for _, s := range slots {
		next := stack{1, s.height, s.y - s.height/2}
		for len(stacks) > 0 {
			above := stacks[len(stacks)-1]
			if top(above)+above.height <= top(next) {
				break
			}
			stacks = stacks[:len(stacks)-1]
			tops := above.tops + next.tops - next.count*above.height
			next = stack{above.count + next.count, above.height + next.height, tops}
		}
		stacks = append(stacks, next)
	}

	for _, stacked := range stacks {
		y := top(stacked)
		for _, s := range slots[:stacked.count] {
			s.y = y + s.height/2
			y += s.height
		}
		slots = slots[stacked.count:]
	}
}
