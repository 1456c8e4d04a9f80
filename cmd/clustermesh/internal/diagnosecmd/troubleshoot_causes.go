package diagnosecmd

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/diagnose/causes"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"

	"github.com/spf13/cobra"
)

// diagnosis is troubleshoot's result for a Service, Gateway or pod.
type diagnosis struct {
	// One of these is the subject, as NAMESPACE/NAME.
	Service string `json:"service,omitempty"`
	Gateway string `json:"gateway,omitempty"`
	Pod     string `json:"pod,omitempty"`
	// Import is the name of the ServiceImport, if Service is derived from one.
	Import string `json:"import,omitempty"`
	OK     bool   `json:"ok"`
	// Verdict is the first cause, or the limits of an OK result.
	Verdict string        `json:"verdict,omitempty"`
	Steps   []causes.Step `json:"steps,omitempty"`
	Flows   *recentFlows  `json:"flows,omitempty"`
	causes.Report
	// Failover is set while the Service has failed over for the queried node's clients.
	Failover *api.Event `json:"failover,omitempty"`
	// Clusterset is the result for the ServiceImport that has the Service's name. If
	// it fails, so does the whole.
	Clusterset *diagnosis `json:"clusterset,omitempty"`

	// rename is for [render.Printer.Rename]. It may be nil.
	rename func(string) string
}

// nameIn parses NAMESPACE/NAME, or NAME in the namespace default.
func nameIn(text string) lb.Name {
	if namespace, name, ok := strings.Cut(text, "/"); ok {
		return lb.Name{Namespace: namespace, Name: name}
	}
	return lb.Name{Namespace: "default", Name: text}
}

// decide sets OK and Verdict.
func (d *diagnosis) decide() {
	broken := slices.IndexFunc(d.Steps, func(s causes.Step) bool { return !s.OK })
	untested := slices.ContainsFunc(d.Steps, func(s causes.Step) bool { return s.Skipped }) &&
		!slices.ContainsFunc(d.Steps, func(s causes.Step) bool {
			return !s.Skipped && (s.What == "connection" || s.What == "from pod")
		})
	switch first := d.Failing(); {
	case first != nil && !first.MayBeIntended:
		d.Verdict = first.Text
	case broken >= 0:
		d.Verdict = d.Steps[broken].Detail
	case first != nil:
		d.OK = true
		d.Verdict = "other traffic succeeds, but " + first.Text
	default:
		d.OK = true
		d.Verdict = d.reservation(untested)
	}
}

// reservation returns what keeps a result without a failure from being simply "ok", or "".
func (d *diagnosis) reservation(untested bool) string {
	var parts []string
	switch {
	case len(d.Causes) > 0 && d.Causes[0].Impact == causes.Degraded: // They are sorted by impact.
		parts = append(parts, d.Causes[0].Text)
	case d.Failover != nil:
		parts = append(parts, d.Failover.Describe())
	case len(d.Causes) > 0 && d.Causes[0].Impact == causes.Rare && untested:
		parts = append(parts, "occasionally "+d.Causes[0].Text)
	}

	if untested {
		parts = append(parts, "policies do not let this node test a connection")
	}
	switch f := d.Flows; {
	case f == nil:
	case f.Error != "":
		parts = append(parts, "its traffic is unknown, because the flows could not be read")
	case len(f.Missing) > 0:
		parts = append(parts, "some of its traffic is unknown, because not all nodes responded")
	}

	if len(parts) == 0 {
		return ""
	}
	return "no check failed, but " + strings.Join(parts, "; and ")
}

// conclude prints a diagnosis, and returns the command's result.
func (ts troubleshooter) conclude(d *diagnosis, f render.Format) (err error) {
	p := ts.Printer()
	p.Rename = d.rename
	for part := d; part != nil; part = part.Clusterset {
		part.decide()
		if f == render.FormatTable {
			printDiagnosis(p, part)
		}
		if d.OK && !part.OK {
			d.OK = false
			d.Verdict = part.Verdict
		}
	}
	if f != render.FormatTable {
		err = render.Encode(ts.Out, f, d, false)
	}
	if err == nil && !d.OK {
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return err
}

func printDiagnosis(p *render.Printer, d *diagnosis) {
	subject := render.Printable(d.Service + d.Gateway + d.Pod)
	p.Printf("%s\n", p.Paint(render.Bold, subject))

	// What is wrong comes before the evidence.
	if !d.OK && d.Failing() == nil {
		p.Printf("%s %s\n", p.Paint(render.Red, "broken:"), render.Printable(d.Verdict))
	}
	current := slices.DeleteFunc(slices.Clone(d.Causes), func(c causes.Cause) bool { return c.Impact != causes.Failing })
	printCauses(p, current)
	if d.Failover != nil && len(current) == 0 {
		p.Printf("%s %s\n", p.Paint(render.Yellow, "warning:"), render.Printable(d.Failover.Describe()))
		p.Printf("  began %s ago\n", p.Age(d.Failover.At))
	}

	for _, s := range d.Steps {
		word := "ok    "
		color := ""
		switch {
		case s.Skipped:
			word = "skip  "
			color = render.Faint
		case !s.OK:
			word = "broken"
			color = render.Red
		}
		p.Printf("  %s  %-10s  %s\n", p.Paint(color, word), s.What, render.Printable(s.Detail))
	}
	printRecentFlows(p, d.Flows)
	printCauses(p, d.Causes[len(current):]) // They are sorted by impact.
	if first := d.Failing(); (first == nil || first.ID == causes.Unknown) && len(d.RuledOut) > 0 {
		p.Printf("%s\n", p.Paint(render.Bold, "ruled out:"))
		for _, text := range d.RuledOut {
			p.Printf("  %s\n", render.Printable(text))
		}
	}
	switch {
	case !d.OK:
		p.Printf("%s\n", p.Paint(render.Red, subject+": "+render.Printable(d.Verdict)))
	case d.Verdict != "":
		p.Printf("%s\n", p.Paint(render.Yellow, subject+": "+render.Printable(d.Verdict)))
	default:
		p.Printf("%s\n", p.Paint(render.Green, subject+": ok"))
	}
}

var impactWords = map[causes.Impact]struct{ word, color string }{
	causes.Failing: {"cause:", render.Red}, causes.Degraded: {"warning:", render.Yellow},
	causes.Rare: {"occasionally:", render.Faint}, causes.Over: {"earlier:", render.Faint},
}

func printCauses(p *render.Printer, all []causes.Cause) {
	for _, c := range all[:min(len(all), maxFailureLines)] {
		look := impactWords[c.Impact]
		p.Printf("%s %s [%s]\n", p.Paint(look.color, look.word), render.Printable(c.Text), c.ID)
		if history := causeHistory(p, c); history != "" {
			p.Printf("  %s\n", history)
		}
		if c.Fix != "" && c.Impact != causes.Over {
			p.Printf("  next: %s\n", render.Printable(c.Fix))
		}
	}
	if more := len(all) - maxFailureLines; more > 0 {
		p.Printf("and %d more causes; see -o json\n", more)
	}
}

// causeHistory says when a cause began, and counts its failures.
func causeHistory(p *render.Printer, c causes.Cause) string {
	var parts []string
	if !c.Since.IsZero() {
		parts = append(parts, "began "+p.Age(c.Since)+" ago")
	}

	// The records may not reach back to the start, so the first is no beginning.
	switch {
	case c.Count == 1:
		parts = append(parts, "1 failure, last "+p.Age(c.Last)+" ago")
	case c.Count > 1 && c.Since.IsZero() && !c.First.IsZero():
		parts = append(parts, fmt.Sprintf("%d failures, last %s ago, first recorded %s ago", c.Count, p.Age(c.Last), p.Age(c.First)))
	case c.Count > 1:
		parts = append(parts, fmt.Sprintf("%d failures, last %s ago", c.Count, p.Age(c.Last)))
	}
	return strings.Join(parts, "; ")
}

// printFailingCauses prints only the causes of current failures, and reports whether
// there are any.
func printFailingCauses(p *render.Printer, r causes.Report) bool {
	printCauses(p, slices.DeleteFunc(slices.Clone(r.Causes), func(c causes.Cause) bool { return c.Impact != causes.Failing }))
	return r.Failing() != nil
}

// printOtherTraffic explains the current failures that involve none of the peers.
func (ts troubleshooter) printOtherTraffic(cmd *cobra.Command, peers map[string]bool) {
	recent := ts.readRecent(cmd, flowSelection{filters: []flow.Filter{{}}, keep: keepIf(func(r *flow.Record) bool {
		_, from := peers[r.Source.Cluster]
		_, to := peers[r.Destination.Cluster]
		return !from && !to
	})})
	if found := ts.explainTraffic(cmd, recent); found.Failing() != nil {
		p := ts.Printer()
		p.Printf("%s\n", p.Paint(render.Bold, "other traffic of this cluster"))
		printFailingCauses(p, found)
	}
}

// explainTraffic finds the causes of the failures in recent, which may be nil.
func (ts troubleshooter) explainTraffic(cmd *cobra.Command, recent *recentFlows) causes.Report {
	e := causes.Evidence{Now: ts.Now(), Traffic: recent.traffic(), NodeProblems: map[string][]api.Problem{}}

	nodes := e.Traffic.NodesWithoutExternalReplies()
	for _, node := range nodes[:min(len(nodes), maxRetestNodes)] {
		e.NodeProblems[node] = ts.problemsOf(cmd, node)
	}
	return causes.Find(e)
}

// problemsOf returns the problems of CLUSTER/NODE, or nil if it cannot be queried.
func (ts troubleshooter) problemsOf(cmd *cobra.Command, name string) []api.Problem {
	cluster, node, _ := strings.Cut(name, "/")

	// The queried agent comes first, because it needs no relay to itself.
	for _, open := range []func() (*api.Client, error){
		func() (*api.Client, error) { return ts.Client(cmd) },
		func() (*api.Client, error) { return ts.ClientAt(cmd, cluster, node) },
	} {
		c, err := open()
		if err != nil {
			continue
		}
		status, err := c.Status(cmd.Context())
		c.Close()

		if err == nil && status.Cluster == cluster && status.Node == node {
			return status.ProblemDetails
		}
	}
	return nil
}

// troubleshootPod explains the failures in a pod's traffic, in both directions.
func (ts troubleshooter) troubleshootPod(cmd *cobra.Command, pod lb.Name, f render.Format) error {
	end := flow.EndFilter{Pods: []string{pod.String()}}
	is := func(e flow.End) bool { return e.Namespace == pod.Namespace && e.Pod == pod.Name }
	recent := ts.readRecent(cmd, flowSelection{
		filters: []flow.Filter{{Source: end}, {Destination: end}},
		keep:    keepIf(func(r *flow.Record) bool { return is(r.Source) || is(r.Destination) }),
	})
	switch {
	case cmd.Context().Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted")}
	case recent == nil:
		return errors.New("diagnosing a pod needs flow records, which this agent does not have: turn flows on")
	case recent.Error != "":
		return fmt.Errorf("read the flows of pod %s: %s", pod, recent.Error)
	case len(recent.items) == 0:
		return fmt.Errorf("no traffic of pod %s is recorded: check its name and cluster, and reproduce the failure", pod)
	}
	found := ts.explainTraffic(cmd, recent)
	return ts.conclude(&diagnosis{Pod: pod.String(), Flows: recent, Report: found}, f)
}

// troubleshootGateway explains the faults of a Gateway, or of a dedicated Ingress.
func (ts troubleshooter) troubleshootGateway(cmd *cobra.Command, c *api.Client, name lb.Name, f render.Format) error {
	list, err := c.Gateways(cmd.Context())
	if err != nil {
		return err
	}
	i := slices.IndexFunc(list.Gateways, func(g api.Gateway) bool {
		return g.Name == name.Name && (g.Namespace == name.Namespace || g.Namespace == "")
	})
	if i < 0 {
		return fmt.Errorf("gateway %s was not found: clustermesh gateway list shows those of this cluster", name)
	}
	g := &list.Gateways[i]
	recent := ts.readRecent(cmd, gatewaySelection(g))
	found := causes.Find(causes.Evidence{Now: ts.Now(), Gateway: g, Gateways: list, Traffic: recent.traffic()})
	rename := cli.ShowImports(cmd.Context(), c)
	return ts.conclude(&diagnosis{Gateway: name.String(), Flows: recent, Report: found, rename: rename}, f)
}

// gatewaySelection selects a gateway's requests, the connections that end at its
// listeners, and the proxy's connections to the backends of those requests.
func gatewaySelection(g *api.Gateway) flowSelection {
	proxy := flow.EndFilter{Identities: []uint32{uint32(identity.Ingress)}}
	parent := g.ObjectRef.String()
	routed := func(r *flow.Record) bool { return r.Request != nil && r.Request.Parent == parent }
	return flowSelection{
		filters:    []flow.Filter{{Routes: []string{parent}}, {Source: proxy}},
		onlyFailed: []flow.Filter{{Destination: proxy}},
		keep: func(all []flowjoin.Item) func(*flow.Record) bool {
			backends := map[flow.Vertex]bool{}
			for _, item := range all {
				if r := endsOf(item); routed(r) {
					backends[r.Destination.Vertex()] = true
				}
			}
			return func(r *flow.Record) bool {
				to := r.Destination
				if r.Source.Identity == identity.Ingress {
					return backends[to.Vertex()]
				}
				return routed(r) || (r.Request == nil &&
					slices.ContainsFunc(g.Listeners, func(l api.GatewayListener) bool {
						return to.Port == l.NodePort || (to.Port == l.Port &&
							(g.OnNodes || slices.Contains(g.Addresses, to.IP) || slices.Contains(g.ClusterIPs, to.IP)))
					}))
			}
		},
	}
}
