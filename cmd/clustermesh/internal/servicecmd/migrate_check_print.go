package servicecmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/migrate"
	"causeway/k8s/precheck"
)

var migrationVerdicts = []struct {
	precheck.Verdict
	meaning string
}{
	{precheck.Works, "nothing in use is lost"},
	{precheck.Differs, "a setting is lost or approximated, or needs a manual step"},
	{precheck.Ignored, "an Envoy configuration would have no effect"},
	{precheck.Closed, "traffic that passes today could fail"},
	{precheck.Exposed, "traffic that is denied or encrypted today would not be"},
	{precheck.Blocked, "Causeway cannot be installed, or lacks a feature in use"},
	{precheck.Unknown, "input that could change the verdict was not checked"},
}

// verdictLegend explains some verdicts or, without any, all.
func verdictLegend(only ...precheck.Verdict) (text string) {
	for _, v := range migrationVerdicts {
		if only == nil || slices.Contains(only, v.Verdict) {
			text += fmt.Sprintf("  %-8s %s\n", v.Verdict, v.meaning)
		}
	}
	return text
}

// A migrationPrinter prints a report as text.
type migrationPrinter struct {
	*render.Printer
	width int
	// used has the verdicts that it has printed.
	used []precheck.Verdict
}

func printMigrateCheck(printer *render.Printer, r *migrate.Report, written []string) {
	const defaultWidth, maxWidth = 80, 100
	p := &migrationPrinter{Printer: printer, width: min(cmp.Or(printer.Width, defaultWidth), maxWidth)}

	p.printAdvice(r)
	if r.Clusters == nil {
		p.printCluster(r)
	} else {
		p.printOverview(r)
	}
	for _, cluster := range r.Clusters {
		p.Printf("\n%s\n", p.Paint(render.Bold, "== "+cluster.Name+" =="))
		p.printAdvice(cluster)
		p.printCluster(cluster)
	}

	printSection(printer, "Written:", written)
	summary := p.summary(r)
	p.Printf("\n%s\n%s", p.Paint(render.Bold, "Verdicts:"), verdictLegend(p.used...))
	p.Printf("\nSummary: %s\n", summary)
}

func (p *migrationPrinter) verdict(v precheck.Verdict) string {
	p.used = append(p.used, v)
	if v == precheck.Unknown {
		return p.Paint(render.Red, string(v))
	}
	return p.Paint(verdictColors[v], string(v))
}

// paragraph wraps a text after a label, which may be in color.
func (p *migrationPrinter) paragraph(label string, indent int, text string) {
	for _, line := range render.Wrap(render.Printable(text), p.width-indent) {
		p.Printf("%s%s\n", label, line)
		label = strings.Repeat(" ", indent)
	}
}

// commandParts splits a command where a line may end: before a flag or after a pipe, outside of quotes.
func commandParts(command string) (parts []string) {
	start := 0
	quoted := false
	for i := 0; i < len(command); i++ {
		switch c := command[i]; {
		case c == '\\' && !quoted:
			i++
		case c == '\'':
			quoted = !quoted
		case c == ' ' && !quoted && (strings.HasPrefix(command[i:], " --") || strings.HasPrefix(command[i:], " -f ") || strings.HasSuffix(command[:i], "|")):
			parts = append(parts, command[start:i])
			start = i + 1
		}
	}
	return append(parts, command[start:])
}

func (p *migrationPrinter) printAdvice(r *migrate.Report) {
	p.Printf("%s\n", p.Paint(render.Bold, "Recommendation:"))
	p.paragraph("  ", 2, r.Recommendation)

	p.Printf("%s\n", p.Paint(render.Bold, "Next:"))
	line := " "
	for _, part := range commandParts(render.Printable(r.Next)) {
		if len(line)+len(part)+len("  \\") > p.width && strings.TrimSpace(line) != "" {
			p.Printf("%s \\\n", line)
			line = "   "
		}
		line += " " + part
	}
	p.Printf("%s\n", line)
}

func (p *migrationPrinter) printOverview(r *migrate.Report) {
	width := 0
	for _, cluster := range r.Clusters {
		width = max(width, len(cluster.Name))
	}

	p.Printf("\n%s\n", p.Paint(render.Bold, "Installations:"))
	for _, cluster := range r.Clusters {
		p.Printf("  %s  %s\n", render.Pad(cluster.Name, width), p.summary(cluster))
	}
}

func (p *migrationPrinter) summary(r *migrate.Report) string {
	var parts []string
	if r.Alongside != nil {
		parts = append(parts, "alongside "+p.planVerdict(r.Alongside))
	}
	if r.Replace != nil {
		parts = append(parts, "replace "+p.planVerdict(r.Replace))
	}
	return strings.Join(parts, ", ")
}

func (p *migrationPrinter) planVerdict(plan *migrate.Plan) string {
	if plan.Untested != nil && canFollow(plan) {
		return p.verdict(plan.Verdict) + " (untested)"
	}
	return p.verdict(plan.Verdict)
}

func (p *migrationPrinter) printCluster(r *migrate.Report) {
	p.printList("Not checked:", r.Errors)
	p.printPlan("Alongside Cilium:", r.Alongside)
	p.printPlan("Replacing Cilium in a new cluster:", r.Replace)
	p.printList("Unknown keys:", r.Unknown)
	p.printList("Values read, in order:", r.Values)
	p.printList("Notes:", r.Notes)
}

func (p *migrationPrinter) printList(title string, items []string) {
	if len(items) > 0 {
		p.Printf("\n%s\n", p.Paint(render.Bold, title))
	}
	for _, item := range items {
		p.paragraph("  - ", 4, item)
	}
}

func (p *migrationPrinter) printPlan(title string, plan *migrate.Plan) {
	if plan == nil {
		return
	}
	p.Printf("\n%s %s\n", p.Paint(render.Bold, title), p.planVerdict(plan))

	p.printFindings("Blockers:", plan, func(v precheck.Verdict) bool { return v.Fails(false) })
	p.printFindings("Actions:", plan, func(v precheck.Verdict) bool { return v == precheck.Differs })
	if plan.Untested != nil {
		p.Printf("  Untested:\n")
		p.paragraph("    ", 4, "Causeway has never been run alongside Cilium with: "+strings.Join(plan.Untested, "; "))
	}
	p.printFindings("For information:", plan, func(v precheck.Verdict) bool { return v == precheck.Works })
}

// printFindings prints each message once, after all of its subjects.
func (p *migrationPrinter) printFindings(title string, plan *migrate.Plan, include func(precheck.Verdict) bool) {
	var order []migrate.Finding
	subjects := map[migrate.Finding][]string{}
	for _, f := range plan.Findings {
		key := migrate.Finding{Verdict: f.Verdict, Message: f.Message}
		if subjects[key] == nil && include(f.Verdict) {
			order = append(order, key)
		}
		subjects[key] = append(subjects[key], strings.TrimSuffix(f.Subject+" ("+f.Source+")", " ()"))
	}

	if order != nil {
		p.Printf("  %s\n", title)
	}
	for _, f := range order {
		for _, subject := range subjects[f] {
			p.paragraph("  - ", 4, subject)
		}

		if f.Verdict.Fails(false) {
			p.paragraph("      "+p.verdict(f.Verdict)+": ", len("      "+f.Verdict+": "), f.Message)
		} else {
			p.paragraph("      ", 6, f.Message)
		}
	}
}
