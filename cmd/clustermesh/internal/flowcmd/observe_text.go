package flowcmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"
	"unicode/utf16"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/lb/outcome"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
)

// flowView prints the items of "observe".
type flowView struct {
	p       *render.Printer
	notices io.Writer
	json    bool
	// missing has the nodes and clusters that were reported as not responding.
	missing map[string]bool
	history history
	shown   int
	closed  bool // the output's reader has exited
}

func (v *flowView) item(item flowjoin.Item) error {
	if item.Nodes != nil {
		v.history.note(item.Nodes)
		item.Nodes = v.changes(item.Nodes)
		if item.Nodes == nil {
			return nil
		}
	}
	if item.Connection != nil || item.Record != nil {
		// A followed query has no end at which to report.
		v.shown++
		if v.history.query.Follow {
			if err := v.reportReach(); err != nil {
				return err
			}
		}
	}
	if v.json {
		line, err := json.Marshal(item)
		if err != nil {
			return err
		}
		return v.write(escapeJSON(string(line)))
	}
	switch {
	case item.Connection != nil:
		return v.write(v.connectionLine(item.Connection))
	case item.Record != nil:
		return v.write(v.recordLine(item.Record))
	case item.Lost != nil:
		fmt.Fprintln(v.notices, "warning:", render.Printable(lostText(item.Lost)))
	}
	for _, n := range item.Nodes {
		if n.Error != "" {
			fmt.Fprintln(v.notices, "warning:", render.Printable("no flows from "+MissingText(n)))
		} else {
			fmt.Fprintln(v.notices, render.Printable(n.Node), "is responding again")
		}
	}
	return nil
}

// changes returns the states that report a failure, or the end of one.
func (v *flowView) changes(states []flow.NodeState) (changed []flow.NodeState) {
	for _, n := range states {
		cluster, _, _ := strings.Cut(n.Node, "/")
		switch {
		case n.Error != "":
			v.missing[n.Node] = true
		case v.missing[n.Node] || v.missing[cluster+"/"]:
			delete(v.missing, n.Node)
			delete(v.missing, cluster+"/")
		default:
			continue
		}
		changed = append(changed, n)
	}
	return changed
}

// MissingText names a node or cluster that did not respond, with the error.
func MissingText(n flow.NodeState) string { return nodeOrCluster(n.Node) + ": " + n.Error }

func nodeOrCluster(name string) string {
	if cluster, whole := strings.CutSuffix(name, "/"); whole {
		return "cluster " + cluster
	}
	return "node " + name
}

func lostText(l *flow.Lost) string {
	why := map[string]string{
		flow.InKernel: "in the kernel", flow.InProxy: "in a proxy", flow.InReader: "because this reader fell behind or asked for too many",
	}[l.Where]
	return fmt.Sprintf("lost %d records of %s %s", l.Count, nodeOrCluster(l.Node), cmp.Or(why, "in "+l.Where))
}

// escapeJSON escapes characters that encoding/json keeps but a terminal would
// interpret, such as C1 controls and bidi overrides. The decoded value is the
// same.
func escapeJSON(line string) string {
	if !strings.ContainsFunc(line, render.Unprintable) {
		return line
	}
	var b strings.Builder
	for _, r := range line {
		if !render.Unprintable(r) {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

// line formats the common part, and paints the outcome.
func (v *flowView) line(at time.Time, route, color, outcome string) string {
	return fmt.Sprintf("%s %s  %s", v.p.Paint(render.Faint, at.In(v.p.Now.Location()).Format(time.StampMilli)), render.Printable(route), v.p.Paint(color, render.Printable(outcome)))
}

func (v *flowView) connectionLine(c *flowjoin.Connection) string {
	at := c.Time
	color := ""
	if c.Update {
		at = c.Latest()
	}
	switch {
	case c.State == flow.StateDropped, c.State == flow.StateNeverArrived, c.State == flow.StateReplyLost:
		color = render.Red
	case c.State == flow.StateNodeMissing, c.Refused(), c.Failure() != "":
		color = render.Yellow
	}
	outcome := OutcomeText(c)
	if c.State != flow.StateDropped {
		outcome += endingText(c) + countsText(c.Outcome().Total) + policiesText("; policy ", c.Policies)
		if c.Moved() {
			outcome += "; moved to another backend"
		}
		if c.Authenticated {
			outcome += "; authenticated"
		}
		if c.Audited {
			outcome += "; audited: a policy would deny it"
		}
		if c.Drop != nil {
			outcome += fmt.Sprintf("; %d dropped at %s%s", c.Drops, c.Drop.Node, dropText(c.Drop))
		}
	}
	return v.line(at, routeText(c.Source, c.Destination, c.Service, c.Protocol), color, outcome)
}

// OutcomeText describes a connection's outcome, and the nodes involved.
func OutcomeText(c *flowjoin.Connection) string {
	var from, to string
	if c.Egress != nil {
		from = c.Egress.Node
	}
	if c.Ingress != nil {
		to = c.Ingress.Node
	} else if who := c.Destination.Who; who != nil && who.Node != "" {
		to = who.Cluster + "/" + who.Node
	}
	if r := c.Outcome(); r.Kind == flow.KindPolicy && c.State != flow.StateDropped {
		return "allowed at " + r.Node // the connection itself was not recorded
	}
	switch c.State {
	case flow.StateDropped:
		text := fmt.Sprintf("dropped at %s%s", c.Drop.Node, dropText(c.Drop))
		if c.Drops > 1 {
			text += fmt.Sprintf(" (%d times)", c.Drops)
		}
		return text
	case flow.StateNeverArrived:
		return fmt.Sprintf("sent by %s, never arrived at %s", from, to)
	case flow.StateReplyLost:
		return fmt.Sprintf("replied to at %s, but the reply never arrived at %s", to, from)
	case flow.StateNodeMissing:
		return fmt.Sprintf("sent by %s, no reply; %s did not respond to this query", from, to)
	case flow.StateSent:
		return fmt.Sprintf("sent by %s, no reply", from)
	case flow.StateArrived:
		if c.Ingress.Total.ReplyPackets == 0 && c.Ingress.Event != flow.Established {
			return fmt.Sprintf("arrived at %s, no reply", to)
		}
		if !c.Refused() {
			return fmt.Sprintf("established, seen at %s", to)
		}
	}
	word := "established"
	if c.Refused() {
		word = "refused"
	}
	if r := c.Outcome(); r.Verdict == flow.Redirected {
		return fmt.Sprintf("%s with the proxy on %s", word, r.Node)
	}
	if from == "" || c.Ingress == nil || from == to {
		return fmt.Sprintf("%s, seen at %s", word, cmp.Or(from, to))
	}
	return fmt.Sprintf("%s, %s → %s", word, from, to)
}

func endingText(c *flowjoin.Connection) string {
	switch {
	case c.Refused() || !c.Ended():
		return ""
	case c.Failure() == outcome.FailureReset:
		return "; reset by the destination"
	case c.Outcome().Event == flow.Reset:
		return "; reset"
	}
	return "; closed"
}

// dropText returns a drop's direction, reason and policies.
func dropText(r *flow.Record) (text string) {
	if r.Direction != "" {
		text = fmt.Sprintf(" (%s)", r.Direction)
	}
	return text + ": " + cmp.Or(r.Reason, "denied by policy") + policiesText(" ", r.Policies) + detailText(r)
}

func detailText(r *flow.Record) string {
	if r.Detail == "" {
		return ""
	}
	return "; " + r.Detail
}

func policiesText(prefix string, policies []flow.Policy) string {
	var names []string
	for _, p := range policies {
		names = append(names, p.Kind+" "+strings.TrimPrefix(p.Namespace+"/"+p.Name, "/"))
	}
	if names == nil {
		return ""
	}
	return prefix + strings.Join(names, ", ")
}

func countsText(c flow.Counts) string {
	if c.Bytes+c.ReplyBytes == 0 {
		return ""
	}
	return fmt.Sprintf("; %d B sent, %d B received", c.Bytes, c.ReplyBytes)
}

func (v *flowView) recordLine(r *flow.Record) string {
	what := string(r.Kind)
	color := ""
	switch {
	case r.Request != nil:
		what = requestText(r.Request)
		if r.Verdict != flow.Dropped {
			what += detailText(r)
		}
	case r.DNS != nil:
		what = dnsText(r.DNS)
		if r.DNS.Unresolved != "" {
			what += detailText(r)
		}
	case r.Kind == flow.KindConnection:
		what = string(r.Event)
		if f := r.Failure(); f == outcome.FailureRefused || f == outcome.FailureUnanswered {
			what += ", " + string(f)
		}
		what += countsText(r.Total)
	}
	if r.Failure() != "" {
		color = render.Yellow
	}
	where := fmt.Sprintf(" (%s)%s", r.Direction, policiesText("; policy ", r.Policies))
	if r.Authenticated {
		where += "; authenticated"
	}
	if r.Verdict == flow.Dropped {
		where = dropText(r)
		color = render.Red
	}
	return v.line(r.Time, routeText(r.Source, r.Destination, r.Service, r.Protocol), color, fmt.Sprintf("%s; %s at %s%s", what, r.Verdict, r.Node, where))
}

func requestText(q *flow.Request) string {
	status := fmt.Sprint(q.Status)
	if q.Status == 0 {
		status = "no response"
	}
	if q.Failure() == outcome.FailureTruncated {
		status += ", truncated"
	}
	if q.GRPC != nil {
		status += fmt.Sprintf(", gRPC status %d", *q.GRPC)
	}
	text := strings.Join(strings.Fields(fmt.Sprintf("%s %s %s%s", q.Protocol, q.Method, q.Host, q.Path)), " ")
	text += fmt.Sprintf(": %s in %s", status, q.Latency.Round(10*time.Microsecond))
	if q.Local != "" {
		text += " (" + q.Local + ")"
	}
	if q.Route != "" {
		text += "; route " + q.Route
	}
	if q.TraceID != "" {
		text += "; trace " + q.TraceID
	}
	return text
}

func dnsText(d *flow.DNS) string {
	text := fmt.Sprintf("DNS %s %s: %s", d.Type, d.Query, cmp.Or(d.RCode, "no response"))
	for _, ip := range d.IPs {
		text += " " + ip.String()
	}
	return text
}

func routeText(source, destination flow.End, service *flow.Service, protocol string) string {
	text := strings.TrimSpace(fmt.Sprintf("%s → %s %s", endText(source), endText(service.ShownEnd(destination)), protocol))
	kind := cmp.Or(destination.Who, &flow.Who{}).WorkloadKind
	if service != nil && kind != flow.ServiceKind && kind != flow.ClusterIPKind {
		text += " via " + service.ShownName().String()
	}
	if hint := cmp.Or(destination.Who, &flow.Who{}).Hint; hint != "" {
		text += " [" + hint + "]"
	}
	return text
}

// endText returns "east/shop/cart-0 (10.1.1.5:8080)".
func endText(e flow.End) string {
	address := netip.AddrPortFrom(e.IP, e.Port).String()
	if e.Port == 0 {
		address = e.IP.String()
	}
	switch {
	case !e.IP.IsValid() && e.Port != 0:
		return fmt.Sprintf("%s (port %d)", endName(e), e.Port)
	case !e.IP.IsValid():
		return endName(e)
	}
	return fmt.Sprintf("%s (%s)", endName(e), address)
}

func endName(e flow.End) string {
	who := cmp.Or(e.Who, &flow.Who{})
	switch {
	case who.WorkloadKind == flow.ServiceKind:
		return "Service " + who.Namespace + "/" + who.Workload
	case who.Namespace != "":
		return who.Cluster + "/" + who.Namespace + "/" + cmp.Or(who.Pod, who.Workload)
	case len(who.Names) > 0:
		return who.Names[0]
	case who.Node != "":
		return who.Workload + " on " + who.Cluster + "/" + who.Node
	}
	return cmp.Or(who.Workload, e.Identity.String())
}
