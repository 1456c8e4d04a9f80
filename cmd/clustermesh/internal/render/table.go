package render

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// emptyCell keeps the columns apart for tools such as awk.
const emptyCell = "-"

// Table holds a header and rows. One column is colored by its status words.
type Table struct {
	header   []string
	optional []string
	Rows     [][]string
	Status   int // index of the colored column
	// Alarm selects cells to highlight, in any column.
	Alarm func(cell string) bool
}

// NewTable returns a table whose last column is the colored one.
func NewTable(header ...string) *Table { return &Table{header: header, Status: len(header) - 1} }

// Optional names the columns that a narrow terminal may lose, the least useful
// first. By default these are all but the first and the colored one, from the right.
func (t *Table) Optional(titles ...string) { t.optional = append([]string{}, titles...) }

// Add appends a row. It escapes the cells, which may hold untrusted text.
func (t *Table) Add(cells ...any) {
	row := make([]string, len(cells))
	for i, c := range cells {
		row[i] = Printable(fmt.Sprint(c))
		if row[i] == "" {
			row[i] = emptyCell
		}
	}
	t.Rows = append(t.Rows, row)
}

// Width returns the total width.
func (t *Table) Width() int { return t.measure(utf8.RuneCountInString).total() }

// Table writes t with aligned columns. An empty table still has its header.
func (p *Printer) Table(t *Table) {
	for _, row := range t.Rows {
		for i := range row {
			row[i] = p.renamed(row[i])
		}
	}

	widths := t.fit(p.Width, p.OneLine)
	for _, line := range p.rowLines(t.header, widths, func(int) string { return "" }) {
		p.Printf("%s\n", p.Paint(Bold, line))
	}
	for _, row := range t.Rows {
		for _, line := range p.rowLines(row, widths, func(i int) string { return t.color(row, i) }) {
			p.Printf("%s\n", line)
		}
	}

	if !p.OneLine {
		p.printDropped(t, widths)
	}
}

func (t *Table) color(row []string, column int) string {
	switch {
	case t.Alarm != nil && t.Alarm(row[column]):
		return Red
	case column == t.Status:
		return ColorOf(row[column])
	}
	return ""
}

// rowLines formats a row, which has several lines if a cell is wrapped.
func (p *Printer) rowLines(row []string, widths layout, color func(column int) string) (lines []string) {
	cells := make([][]string, len(row))
	height := 1
	for i, cell := range row {
		switch {
		case widths[i] == 0:
		case p.OneLine || utf8.RuneCountInString(cell) <= widths[i]:
			cells[i] = []string{truncateMiddle(cell, widths[i])}
		default:
			cells[i] = Wrap(cell, widths[i])
		}
		height = max(height, len(cells[i]))
	}

	for n := range height {
		line := ""
		gap := ""
		for i, cell := range cells {
			if widths[i] == 0 {
				continue
			}

			// Padding is written only before a later cell, so that no line ends with it.
			padding := widths[i]
			if n < len(cell) {
				line += gap + p.Paint(color(i), cell[n])
				gap = ""
				padding -= utf8.RuneCountInString(cell[n])
			}
			gap += strings.Repeat(" ", padding) + columnGap
		}
		lines = append(lines, line)
	}
	return lines
}

// printDropped names the dropped columns, unless they were empty.
func (p *Printer) printDropped(t *Table, widths layout) {
	var dropped []string
	for i, title := range t.header {
		if widths[i] == 0 && !t.isEmpty(i) {
			dropped = append(dropped, title)
		}
	}
	if dropped == nil {
		return
	}

	for _, line := range Wrap("(-o wide adds "+strings.Join(dropped, ", ")+")", p.Width) {
		p.Printf("%s\n", p.Paint(Faint, line))
	}
}
