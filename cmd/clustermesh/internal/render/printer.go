package render

import (
	"fmt"
	"io"
	"time"
)

// printer writes text for people: plain, or in colour on a terminal unless NO_COLOR is set.
type Printer struct {
	W      io.Writer
	Colour bool
	Now    time.Time
	Width  int // that tables are to fit into; 0: any
}

// The few colours there are: what needs a look stands out, what is well does not.
const (
	Bold   = "\x1b[1m"
	Red    = "\x1b[31m"
	Green  = "\x1b[32m"
	Yellow = "\x1b[33m"
	Faint  = "\x1b[2m"
	Plain  = "\x1b[0m"
)

func (p *Printer) Paint(colour, s string) string {
	if !p.Colour || colour == "" {
		return s
	}
	return colour + s + Plain
}

func (p *Printer) Printf(format string, args ...any) { fmt.Fprintf(p.W, format, args...) }
