package ui

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"causeway/observe/flow"
)

// chartSteps is the number of bars in a chart.
const chartSteps = int(flow.MaxWindow / flow.SeriesStep)

// timeAxis covers chartSteps whole steps, and the one in progress. That one has no
// bar, because its rate would be too low, but it may have events.
type timeAxis struct{ start time.Time }

func axisUntil(now time.Time) timeAxis {
	return timeAxis{now.Truncate(flow.SeriesStep).Add(-flow.MaxWindow)}
}

// step returns the number of the bar for a time, which may be outside the chart.
func (a timeAxis) step(t time.Time) int {
	return int(math.Floor(float64(t.Sub(a.start)) / float64(flow.SeriesStep)))
}

func (a timeAxis) timeOf(step int) time.Time {
	return a.start.Add(time.Duration(step) * flow.SeriesStep)
}

// x returns a time's position in percent. Percentages let a chart take any width
// while its text keeps its size.
func (a timeAxis) x(t time.Time) float64 {
	share := float64(t.Sub(a.start)) / float64(flow.MaxWindow+flow.SeriesStep)
	return math.Round(10_000*min(max(share, 0), 1)) / 100
}

type tick struct {
	X    float64
	Text string
}

// ticks leaves out the labels that would stick out of the chart.
func (a timeAxis) ticks() (ticks []tick) {
	const every = 3 * time.Minute
	for t := a.start.Truncate(every); a.step(t) <= chartSteps; t = t.Add(every) {
		if x := a.x(t); x > 0 && x < 97 {
			ticks = append(ticks, tick{x, t.Local().Format("15:04")})
		}
	}
	return ticks
}

// mark is a numbered line at the time of some events.
type mark struct {
	Number int
	// NumberX differs from X where numbers would overlap.
	X, NumberX float64
	Tone       tone
	Title      string
}

// markDistance is the percentage of a phone's chart that a mark's number takes.
const markDistance = 6

// marks numbers rows, which have the latest first. Rows that are close together share the
// number and the position of the earliest, but an outage and a recovery never do.
func (a timeAxis) marks(rows []eventRow) (marks []mark) {
	for i := range slices.Backward(rows) {
		row := &rows[i]
		if x := a.x(row.At); len(marks) == 0 || !marks[len(marks)-1].takes(x, row.Tone) {
			marks = append(marks, mark{Number: len(marks) + 1, X: x, Tone: row.Tone})
		}

		m := &marks[len(marks)-1]
		if row.Tone == bad {
			m.Tone = bad
		}
		m.Title = strings.TrimSpace(m.Title + "\n" + timeOfDay(row.At) + " " + row.Subject.Name + row.Rest)
		row.Mark = m.Number
	}

	spreadNumbers(marks)
	return marks
}

// takes reports whether a later event can share the mark.
func (m mark) takes(x float64, t tone) bool {
	trouble := func(t tone) bool { return t == bad || t == warn }
	return x-m.X < markDistance && (t == m.Tone || (trouble(t) && trouble(m.Tone)))
}

// spreadNumbers moves numbers that would overlap to the left, away from the latest, and
// back to the right where they would leave the chart.
func spreadNumbers(marks []mark) {
	distance := min(markDistance, math.Floor(100/float64(len(marks))))

	limit := 100.0
	for i, m := range slices.Backward(marks) {
		marks[i].NumberX = max(min(m.X, limit), float64(i)*distance)
		limit = math.Round(100*(marks[i].NumberX-distance)) / 100
	}
}

// layer is one color of a chart, with a rate for each step.
type layer struct {
	clusterTag
	rates [chartSteps]float64
	// Path draws its bars in a box of chartSteps+1 by 100.
	Path string
}

// chart is stacked bars of rates per second.
type chart struct {
	ID, Title string
	// Summary replaces the picture for a screen reader.
	Summary string
	// Top and Middle label the vertical axis.
	Top, Middle string
	// Layers has only those with any bar.
	Layers []layer
	Tips   []tip
}

// tip is the tooltip of a step.
type tip struct {
	Step int
	Text string
}

func chartOf(id, title string, axis timeAxis, layers []layer, format func(float64) string) chart {
	c := chart{ID: id, Title: title}
	c.Layers = slices.DeleteFunc(slices.Clone(layers), func(l layer) bool { return slices.Max(l.rates[:]) == 0 })
	if len(c.Layers) == 0 {
		return c
	}

	var totals [chartSteps]float64
	for _, l := range c.Layers {
		for step, rate := range l.rates {
			totals[step] += rate
		}
	}
	top := roundUp(slices.Max(totals[:]))
	c.Top, c.Middle = format(top), format(top/2)

	c.stack(top)
	c.describe(axis, format)
	return c
}

// roundUp returns a number at least as large whose half is round too.
func roundUp(x float64) float64 {
	unit := math.Pow(10, math.Floor(math.Log10(x)))
	for _, factor := range []float64{1, 2, 3, 4, 5, 6, 8} {
		if x <= factor*unit {
			return factor * unit
		}
	}
	return 10 * unit
}

// stack sets the layers' paths.
func (c *chart) stack(top float64) {
	// A single failure must stay visible beside thousands.
	const minHeight = 1.5

	var used [chartSteps]float64
	for i, l := range c.Layers {
		var path strings.Builder
		for step, rate := range l.rates {
			if rate == 0 {
				continue
			}
			height := max(100*rate/top, minHeight)
			used[step] += height
			fmt.Fprintf(&path, "M%d.08 %.1fh.84v%.1fh-.84z", step, 100-used[step], height)
		}
		c.Layers[i].Path = path.String()
	}
}

// describe sets the texts that stand for the bars.
func (c *chart) describe(axis timeAxis, format func(float64) string) {
	c.Summary = c.Title + "."
	for _, l := range c.Layers {
		var steps []int
		for step, rate := range l.rates {
			if rate > 0 {
				steps = append(steps, step)
			}
		}
		first := axis.timeOf(steps[0])
		end := axis.timeOf(steps[len(steps)-1] + 1)
		c.Summary += fmt.Sprintf(" %s: up to %s, between %s and %s.",
			l.Name, format(slices.Max(l.rates[:])), timeOfDay(first), timeOfDay(end))
	}

	for step := range chartSteps {
		text := ""
		for _, l := range c.Layers {
			if l.rates[step] > 0 {
				text += "\n" + l.Name + ": " + format(l.rates[step])
			}
		}
		if text != "" {
			c.Tips = append(c.Tips, tip{step, timeOfDay(axis.timeOf(step)) + text})
		}
	}
}
