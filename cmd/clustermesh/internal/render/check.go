package render

import (
	"fmt"
	"strings"

	"causeway/agent/api"
)

// CheckWidth is that of the words before a check: its outcome, or the stage of a connect.
const CheckWidth = 9

// CheckWord returns the outcome of a check in a column of its own.
func (p *Printer) CheckWord(c *api.Check) string {
	switch c.Outcome {
	case "failed":
		return p.Paint(Red, Pad("FAILED", CheckWidth))
	case "skipped":
		return p.Paint(Yellow, Pad("skipped", CheckWidth))
	}
	return Pad(c.Outcome, CheckWidth)
}

// CheckText says what was tried, how long it took and what came of it.
func CheckText(c *api.Check) string {
	took := ""
	if c.Outcome != "skipped" {
		took = Millis(c.Took)
	}
	return strings.TrimRight(fmt.Sprintf("%s  %s  %8s  %s", Pad(c.Name, 15), Pad(c.Target, 24), took, Printable(c.Detail)), " ")
}

// direction of a check.
func Direction(c *api.Check) string { return c.From + " → " + c.To }
