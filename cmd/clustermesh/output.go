package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"causeway/agent/api"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"
)

// format is the value of -o.
type format string

const (
	formatTable format = "table"
	formatJSON  format = "json"
	formatYAML  format = "yaml"
)

func (f *format) String() string { return string(*f) }
func (f *format) Type() string   { return "table|json|yaml" }

func (f *format) Set(s string) error {
	switch format(s) {
	case formatTable, formatJSON, formatYAML:
		*f = format(s)
		return nil
	}
	return fmt.Errorf("must be table, wide, json or yaml")
}

// outputFlag gives a command -o.
func (con *console) outputFlag(cmd *cobra.Command, f *format) { formatFlag(cmd, f, &con.wide) }

func formatFlag(cmd *cobra.Command, f *format, isWide *bool) {
	cmd.Flags().VarP(tableWidth{f, isWide}, "output", "o", "output `FORMAT`: table, wide (not truncated), json or yaml")
	_ = cmd.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(
		[]string{string(formatTable), wide, string(formatJSON), string(formatYAML)}, cobra.ShellCompDirectiveNoFileComp))
}

// verboseFlag gives a command -v.
func (con *console) verboseFlag(cmd *cobra.Command, usage string) {
	cmd.Flags().BoolVarP(&con.verbose, "verbose", "v", false, usage+" (the default unless on a terminal)")
}

// summarize reports whether to print a summary instead of the full output.
func (con *console) summarize() bool { return con.terminal && !con.verbose && !con.wide }

// wide is a table as wide as it takes.
const wide = "wide"

// tableWidth is a format that may be a wide table, too.
type tableWidth struct {
	*format
	wide *bool
}

func (t tableWidth) Type() string { return "table|wide|json|yaml" }

func (t tableWidth) Set(s string) error {
	if *t.wide = s == wide; *t.wide {
		s = string(formatTable)
	}
	return t.format.Set(s)
}

// printer writes text for people: plain, or in colour on a terminal unless NO_COLOR is set.
type printer struct {
	w      io.Writer
	colour bool
	now    time.Time
	width  int // that tables are to fit into; 0: any
}

func (con *console) printer() *printer {
	p := &printer{w: con.out, colour: con.terminal && con.getenv("NO_COLOR") == "", now: con.now()}
	if con.terminal && !con.wide && con.width != nil {
		p.width = con.width()
	}
	return p
}

// The few colours there are: what needs a look stands out, what is well does not.
const (
	bold   = "\x1b[1m"
	red    = "\x1b[31m"
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	faint  = "\x1b[2m"
	plain  = "\x1b[0m"
)

func (p *printer) paint(colour, s string) string {
	if !p.colour || colour == "" {
		return s
	}
	return colour + s + plain
}

func (p *printer) printf(format string, args ...any) { fmt.Fprintf(p.w, format, args...) }

// table is rows under a header. The cells of one column are coloured by what they say.
type table struct {
	header []string
	rows   [][]string
	status int // that column
	// alarm tells cells of any column that are to stand out.
	alarm func(cell string) bool
}

// newTable returns a table whose last column is the coloured one.
func newTable(header ...string) *table { return &table{header: header, status: len(header) - 1} }

// add appends a row; what came from elsewhere can't break out of its cell.
func (t *table) add(cells ...any) {
	row := make([]string, len(cells))
	for i, c := range cells {
		if row[i] = printable(fmt.Sprint(c)); row[i] == "" {
			row[i] = "-"
		}
	}
	t.rows = append(t.rows, row)
}

// widths of the columns.
func (t *table) widths() []int {
	widths := make([]int, len(t.header))
	for _, row := range append(t.rows, t.header) {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	return widths
}

// width of the whole table.
func (t *table) width() int { return widthOf(t.widths()) }

func widthOf(columns []int) int {
	sum := 2 * (len(columns) - 1)
	for _, w := range columns {
		sum += w
	}
	return sum
}

// leastColumn is how narrow a column gets at most.
const leastColumn = 8

// fit makes the widest columns narrower until the table has a width, or none can be.
func (t *table) fit(width int) []int {
	widths := t.widths()
	for width > 0 && widthOf(widths) > width {
		widest := 0
		for i, w := range widths {
			if w > widths[widest] {
				widest = i
			}
		}
		if widths[widest] <= leastColumn {
			break
		}
		widths[widest]--
	}
	return widths
}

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
func (p *printer) table(t *table) {
	widths := t.fit(p.width)
	p.printf("%s\n", p.paint(bold, strings.Join(padded(t.header, widths), "  ")))
	for _, row := range t.rows {
		cells := padded(row, widths)
		cells[t.status] = p.paint(colourOf(row[t.status]), cells[t.status])
		for i, cell := range row {
			if t.alarm != nil && t.alarm(cell) {
				cells[i] = p.paint(red, cells[i])
			}
		}
		p.printf("%s\n", strings.Join(cells, "  "))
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

// colourOf returns the colour of a status word.
func colourOf(status string) string {
	switch word, _, _ := strings.Cut(status, ":"); word {
	case "error", "closed", "unavailable", "dead", "suspect", "unreachable", peerNotConnected, certExpired, certNotYet:
		return red
	case "pending", "syncing", "agent-down", "control-plane-down", peerJoining, peerLeft, certExpiresSoon:
		return yellow
	}
	return ""
}

// printable returns s on one line, without characters that would drive a terminal.
func printable(s string) string {
	if strings.IndexFunc(s, unprintable) < 0 {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		switch {
		case r == '\n', r == '\t':
			b.WriteByte(' ')
		case unprintable(r):
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

func unprintable(r rune) bool { return !unicode.IsPrint(r) }

// rowStatus returns a row's status in a word, with the reason if it is an error.
func rowStatus(s api.RowStatus) string {
	if s.Error != "" {
		return s.Kind + ": " + s.Error
	}
	return s.Kind
}

// age returns how long ago t was, to a precision that a person cares for.
func (p *printer) age(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return duration(max(p.now.Sub(t), 0)) // Another clock may be ahead of this one.
}

// until returns how far off t is, before or behind.
func (p *printer) until(t time.Time) string {
	switch d := t.Sub(p.now); {
	case t.IsZero():
		return "never"
	case d < 0:
		return duration(-d) + " ago"
	default:
		return "in " + duration(d)
	}
}

// duration writes a time to a precision that a person cares for: "1.5s",
// "1m30s", "1h0m", "3d".
func duration(d time.Duration) string {
	if d >= 48*time.Hour {
		return fmt.Sprintf("%dd", int(d.Hours()/24))
	}
	if d = d.Round(100 * time.Millisecond); d < time.Minute {
		return d.String()
	}
	d = d.Round(time.Second)
	if d%time.Minute == 0 {
		return strings.TrimSuffix(d.String(), "0s")
	}
	return d.String()
}

// encode writes v as a document of f, which isn't formatTable. A stream has one JSON
// document a line, or YAML documents apart.
func encode(w io.Writer, f format, v any, stream bool) error {
	switch {
	case f == formatYAML:
		doc, err := yaml.Marshal(v)
		if err != nil {
			return err
		}
		if stream {
			doc = append([]byte("---\n"), doc...)
		}
		_, err = w.Write(doc)
		return err
	case stream:
		return json.NewEncoder(w).Encode(v)
	}
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}
