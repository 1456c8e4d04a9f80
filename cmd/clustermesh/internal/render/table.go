package render

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// table is rows under a header. The cells of one column are coloured by what they say.
type Table struct {
	header []string
	Rows   [][]string
	Status int // that column
	// Alarm tells cells of any column that are to stand out.
	Alarm func(cell string) bool
}

// add appends a row; what came from elsewhere can't break out of its cell.
func (t *Table) Add(cells ...any) {
	row := make([]string, len(cells))
	for i, c := range cells {
		if row[i] = Printable(fmt.Sprint(c)); row[i] == "" {
			row[i] = "-"
		}
	}
	t.Rows = append(t.Rows, row)
}

// widths of the columns.
func (t *Table) widths() []int {
	widths := make([]int, len(t.header))
	for _, row := range append(t.Rows, t.header) {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	return widths
}

// width of the whole table.
func (t *Table) Width() int { return widthOf(t.widths()) }

// fit makes the widest columns narrower until the table has a width, or none can be.
func (t *Table) fit(width int) []int {
	widths := t.widths()
	for width > 0 && widthOf(widths) > width {
		widest := 0
		for i, w := range widths {
			if w > widths[widest] {
				widest = i
			}
		}
		if widths[widest] <= minColumnWidth {
			break
		}
		widths[widest]--
	}
	return widths
}

// NewTable returns a table whose last column is the coloured one.
func NewTable(header ...string) *Table { return &Table{header: header, Status: len(header) - 1} }

func widthOf(columns []int) int {
	sum := 2 * (len(columns) - 1)
	for _, w := range columns {
		sum += w
	}
	return sum
}

// minColumnWidth is how narrow a column gets at most.
const minColumnWidth = 8

// shortened is a cell in a column's width, without its middle if it is longer: names differ at their ends.
func shortened(cell string, width int) string {
	runes := []rune(cell)
	if len(runes) <= width {
		return cell
	}
	head := width / 2
	return string(runes[:head]) + "…" + string(runes[len(runes)-(width-head-1):])
}

// table writes t aligned; of an empty one there is the header.
func (p *Printer) Table(t *Table) {
	widths := t.fit(p.Width)
	p.Printf("%s\n", p.Paint(Bold, strings.Join(padded(t.header, widths), "  ")))
	for _, row := range t.Rows {
		cells := padded(row, widths)
		cells[t.Status] = p.Paint(ColourOf(row[t.Status]), cells[t.Status])
		for i, cell := range row {
			if t.Alarm != nil && t.Alarm(cell) {
				cells[i] = p.Paint(Red, cells[i])
			}
		}
		p.Printf("%s\n", strings.Join(cells, "  "))
	}
}

// padded returns cells filled up with blanks to their widths, but the last one, which nothing follows.
func padded(cells []string, widths []int) []string {
	out := make([]string, len(cells))
	for i, cell := range cells {
		if out[i] = shortened(cell, widths[i]); i < len(cells)-1 {
			out[i] += strings.Repeat(" ", widths[i]-utf8.RuneCountInString(out[i]))
		}
	}
	return out
}
