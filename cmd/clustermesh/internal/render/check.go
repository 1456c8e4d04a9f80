package render

import (
	"fmt"
	"strings"

	"causeway/observe/api"
)

// CheckWidth is the width of the column with a check's outcome or a connect's stage.
const CheckWidth = 9

// CheckWord returns a check's outcome, padded to CheckWidth.
func (p *Printer) CheckWord(c *api.Check) string {
	switch c.Outcome {
	case "failed":
		return p.Paint(Red, Pad("FAILED", CheckWidth))
	case "skipped":
		return p.Paint(Yellow, Pad("skipped", CheckWidth))
	}
	return Pad(c.Outcome, CheckWidth)
}

// CheckText formats a check's name, target, duration and detail.
func CheckText(c *api.Check) string {
	took := ""
	if c.Outcome != "skipped" {
		took = Millis(c.Took)
	}
	return strings.TrimRight(fmt.Sprintf("%s  %s  %8s  %s", Pad(c.Name, 15), Pad(c.Target, 24), took, Printable(c.Detail)), " ")
}

// Direction returns "FROM → TO".
func Direction(c *api.Check) string { return c.From + " → " + c.To }
