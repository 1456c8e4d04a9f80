package diagnosecmd

import (
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

// printFailure prints a peer's verdict and its failed checks, short enough that the verdict
// stays on the screen.
func (v *checkView) printFailure(e api.TroubleshootEvent) {
	v.p.Item("", render.Red, e.Peer+": "+e.Verdict)
	if !e.Since.IsZero() {
		v.p.Printf("  began %s ago\n", v.p.Age(e.Since))
	}

	checks := v.checks[e.Peer]
	delete(v.checks, e.Peer)
	failed := slices.DeleteFunc(slices.Clone(checks), func(c *api.Check) bool { return c.Outcome != "failed" })
	slices.SortStableFunc(failed, func(a, b *api.Check) int { return strings.Compare(render.Direction(a), render.Direction(b)) })

	heading := ""
	said := e.Verdict
	for _, c := range failed {
		if render.Direction(c) != heading {
			heading = render.Direction(c)
			v.p.Item("", render.Bold, heading)
		}

		v.p.Item("  FAILED  ", "", strings.TrimSpace(c.Name+" "+c.Target)+": "+c.Detail)
		if !strings.Contains(said, c.Cause) {
			v.p.Item("          ", "", "likely cause: "+c.Cause)
			said += "\n" + c.Cause
		}
	}

	if others := len(checks) - len(failed); others > 0 {
		v.p.Item("", render.Faint, fmt.Sprintf("(--verbose adds %s that passed or did not run)", render.Plural(others, "check")))
	}
}
