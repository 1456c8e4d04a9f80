package inspectcmd

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/problem"
	"causeway/internal/shell"
	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// shownServices is the number of Services that a summary lists.
const shownServices = 5

// verdictView prints the top of a status: the causes, the Services that they affect, and
// the next command.
type verdictView struct {
	*render.Printer
	// brief counts what does not fit a screen, instead of listing it.
	brief bool
	// flags select the same agent in a suggested command.
	flags []string
}

func (v verdictView) print(s *api.Status) {
	found := incident.Of(s)
	subject := s.Cluster
	if s.Findings == nil {
		subject += "/" + s.Node
	}
	v.Printf("%s: %s\n", render.Printable(subject), v.verdict(s, found))

	for _, cause := range found.Causes {
		v.printCause(cause)
	}
	for _, limitation := range s.Acknowledged {
		v.Printf("  %s\n", v.Paint(render.Faint, "acknowledged: "+render.Printable(limitation.ID)))
	}

	if len(found.Services) > 0 && len(found.Causes) > 0 {
		v.Printf("\n")
	}
	v.printServices(found)

	if next := found.Next(); len(next) > 0 {
		command := strings.Join(slices.Concat([]string{"clustermesh"}, next, v.flags, reporterFlags(s, found)), " ")
		v.Printf("\nNext: %s\n", v.Paint(render.Bold, render.Printable(command)))
	}
}

// reporterFlags sends the next command to a node that sees the first cause, if some do not.
func reporterFlags(s *api.Status, found incident.Incident) []string {
	if s.Findings == nil || len(found.Causes) == 0 || !slices.Equal(found.Next(), found.Causes[0].Next) {
		return nil
	}
	by := found.Causes[0].ReportedBy
	if len(by.Names) == 0 || by.Count == s.Findings.Answered.Count {
		return nil
	}

	_, node, _ := strings.Cut(by.Names[0], "/")
	return []string{"--node", shell.Quote(node)}
}

// verdict keeps "ok" for a mesh whose Services are in trouble, because the exit code is the
// mesh's: one application must not fail an upgrade.
func (v verdictView) verdict(s *api.Status, found incident.Incident) string {
	switch {
	case found.IsUnknown():
		return v.Paint(render.Yellow, "unknown")
	case !s.OK:
		return v.Paint(render.Red, "problems")
	case len(s.Degraded) > 0:
		return v.Paint(render.Yellow, "degraded")
	case len(s.Services) > 0:
		return v.Paint(render.Yellow, "ok, but "+countServices(s.Services, s.MoreServices))
	}
	return v.Paint(render.Green, "ok")
}

// countServices returns a phrase such as "2 Services are down".
func countServices(services []api.Event, more int) string {
	down := 0
	for _, e := range services {
		if e.Kind == api.EventServiceDown {
			down++
		}
	}

	total := len(services) + more
	one := " is down"
	several := " are down"
	switch {
	case down == 0:
		one = " has failed over"
		several = " have failed over"
	case down < total:
		several = " are down or have failed over"
	}
	if total == 1 {
		return "1 Service" + one
	}
	return render.Plural(total, "Service") + several
}

func (v verdictView) printCause(c incident.Cause) {
	color := render.Red
	if c.Degraded || c.ID == problem.Unknown {
		color = render.Yellow
	}

	// A problem that is its own cause keeps its line, which scripts may match. Its age
	// goes in front in the summary, where the line may be wrapped.
	title := causeTitle(v.Printer, c)
	isProblem := !c.Titled()
	if isProblem && !v.brief {
		title = c.Title
	}
	v.Item("  - ", color, title+c.ReportedBy.Suffix()+idSuffix(c.ID))
	if isProblem && !v.brief && !c.Since.IsZero() {
		v.Item("    ", "", "began "+v.Age(c.Since)+" ago")
	}
	if c.Detail != "" {
		v.Item("    ", "", c.Detail)
	}

	switch {
	case !v.brief:
		for _, p := range c.Consequences {
			v.Item("    - ", render.Faint, p.Message+idSuffix(p.ID))
		}
	case len(c.Consequences) > 1:
		v.Item("    ", render.Faint, fmt.Sprintf("(--verbose lists the %d problems that follow from it)", len(c.Consequences)))
	}
}

// causeTitle returns a cause with its age, if that is known.
func causeTitle(p *render.Printer, c incident.Cause) string {
	switch {
	case c.Since.IsZero():
		return c.Title
	case c.Titled():
		return c.Title + ", for " + p.Age(c.Since)
	}
	return "for " + p.Age(c.Since) + ": " + c.Title
}

func idSuffix(id string) string {
	if id == "" {
		return ""
	}
	return " [" + id + "]"
}

func (v verdictView) printServices(found incident.Incident) {
	services := found.Services
	more := found.MoreServices
	if len(services) > 0 && len(found.Causes) > 0 {
		v.Printf("%s:\n", countServices(services, more))
	}
	if v.brief && len(services) > shownServices+1 {
		services, more = services[:shownServices], more+len(services)-shownServices
	}

	for _, e := range services {
		v.Item("  - ", eventColor(e), serviceLine(v.Printer, e))
	}
	if more > 0 {
		v.Item("  ", render.Faint, fmt.Sprintf("and %d more, which clustermesh events lists", more))
	}
}

// serviceLine puts a Service's age between what happened and why.
func serviceLine(p *render.Printer, e api.Event) string {
	age := ", " + p.Age(e.At) + " ago"
	if e.Kind == api.EventServiceDown {
		age = ", for " + p.Age(e.At)
	}
	if e.Late { // It began before the agent started.
		age = ", for at least " + p.Age(e.At)
		e.Late = false
	}
	return e.DescribeWithAge(age)
}

// agentFlags returns the flags with which another command reaches the same agent.
func agentFlags(kubeContext string, cmd *cobra.Command) (flags []string) {
	if kubeContext != "" {
		flags = append(flags, "--context", shell.Quote(kubeContext))
	}
	for _, name := range []string{"kubeconfig", "node", "socket", "dir"} {
		if flag := cmd.Flags().Lookup(name); flag != nil && flag.Changed {
			flags = append(flags, "--"+name, shell.Quote(flag.Value.String()))
		}
	}
	return flags
}
