package ui

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/lb/outcome"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
	"causeway/observe/ui/internal/servicemap"
)

type stateLabel struct {
	text    string
	tone    tone
	meaning string
}

var stateLabels = map[flow.State]stateLabel{
	flow.StateAnswered:     {"established", good, "The source got a reply."},
	flow.StateArrived:      {"arrived", info, "The destination's node saw it. The source has no record of a reply, or is not recorded with this destination."},
	flow.StateReplyLost:    {"reply lost", bad, "The destination replied, but the source's node saw no reply."},
	flow.StateDropped:      {"dropped", bad, "A node dropped it."},
	flow.StateNeverArrived: {"sent, never arrived", bad, "The source's node sent it, and the destination's node has no record of it. Check the link between them."},
	flow.StateNodeMissing:  {"sent, no report", warn, "It was sent, and the destination's node did not respond to the query."},
	flow.StateSent:         {"sent", idle, "It was sent. Nothing is known from the other end yet."},
}

// flowRow is a row of the flow table.
type flowRow struct {
	ID       string
	Time     time.Time
	From, To endView
	Service  string
	Port     string
	State    string
	Tone     tone
	Summary  string
	// Policies are those that denied or audited the flow.
	Policies []policyLink
	Facts    []fact
}

// fact is a line of a definition list. Link is optional.
type fact struct{ Name, Value, Link string }

type facts []fact

func (f *facts) add(name, value string) { f.link(name, value, "") }

func (f *facts) link(name, value, link string) {
	if value != "" {
		*f = append(*f, fact{name, value, link})
	}
}

// endView is a workload, or one end of a flow.
type endView struct {
	Cluster clusterTag
	// Kind is set for a gateway.
	Kind, Namespace, Name string
	// Role replaces Cluster for an end that is a Service rather than a workload.
	Role  string
	Facts facts
}

func (m *mesh) vertexView(v flow.Vertex) endView {
	return endView{Cluster: m.tag(v.Cluster), Kind: v.Kind, Namespace: v.Namespace, Name: shortName(v)}
}

// shortName is a vertex's name without its namespace.
func shortName(v flow.Vertex) string {
	switch {
	case v.Host == servicemap.Unnamed:
		return "unnamed hosts"
	case v == flow.Vertex{}:
		return "external hosts"
	}
	return cmp.Or(v.Host, v.Workload, "*")
}

func vertexName(v flow.Vertex) string { return strings.TrimPrefix(v.Namespace+"/"+shortName(v), "/") }

func whoOf(e flow.End) *flow.Who { return cmp.Or(e.Who, &flow.Who{}) }

func (m *mesh) endView(e flow.End) endView {
	who := whoOf(e)
	v := m.vertexView(e.Vertex())
	address := ""
	if e.IP.IsValid() {
		address = netip.AddrPortFrom(e.IP, e.Port).String()
	}
	if who.Namespace == "" && who.Cluster == "" && e.IP.IsValid() {
		v.Name = cmp.Or(at(who.Names, 0), e.IP.String())
	}
	if who.WorkloadKind == flow.ServiceKind {
		v.Role = "Service"
	}
	v.Facts.add("Pod", who.Pod)
	v.Facts.link("Workload", strings.TrimSpace(who.WorkloadKind+" "+who.Workload), link("/flows", vertexFilters("", e.Vertex())...))
	v.Facts.add("Node", who.Node)
	v.Facts.add("Zone", strings.TrimSpace(who.Locality.Zone+" "+who.Locality.ZoneID))
	v.Facts.add("Region", who.Locality.Region)
	v.Facts.add("Address", address)
	if who.Real.IsValid() {
		v.Facts.add("Real IP", who.Real.String())
	}
	v.Facts.add("Note", who.Hint)
	v.Facts.add("DNS names", some(who.Names))
	v.Facts.add("Identity", fmt.Sprint(uint32(e.Identity)))
	v.Facts.add("Labels", clip(600, pairs(who.Labels)))
	return v
}

func pairs(m map[string]string) string {
	var all []string
	for _, key := range slices.Sorted(maps.Keys(m)) {
		all = append(all, key+"="+m[key])
	}
	return strings.Join(all, ", ")
}

func portOf(protocol string, port uint16) string {
	if port == 0 || strings.HasPrefix(protocol, "ICMP") {
		return protocol
	}
	return fmt.Sprintf("%d/%s", port, protocol)
}

// elementID returns a stable ID for the script to match elements by.
func elementID(parts ...any) string {
	h := fnv.New64a()
	fmt.Fprintln(h, parts...)
	return "e" + strconv.FormatUint(h.Sum64(), 36)
}

func (m *mesh) rowOf(item flowjoin.Item) flowRow {
	if item.Connection != nil {
		return m.connectionRow(item.Connection)
	}
	r := item.Record
	row := flowRow{
		ID: elementID(r.Node, r.Sequence, r.Time.UnixNano()), Time: r.Time, From: m.endView(r.Source), To: m.endView(r.Destination),
		Port: portOf(r.Protocol, r.Destination.Port), State: string(r.Verdict), Tone: idle,
	}
	var f facts
	switch {
	case r.Request != nil:
		describeRequest(&row, &f, r.Request)
	case r.DNS != nil:
		describeDNS(&row, &f, r.DNS)
	}
	switch r.Verdict {
	case flow.Dropped:
		row.State, row.Tone, row.Policies = "denied", bad, policyLinks(r)
	case flow.Audited:
		row.State, row.Tone, row.Policies = row.State+", audited", warn, policyLinks(r)
	}
	f.add("Detail", clip(600, r.Detail))
	describeService(&row, &f, r.Service)
	f.add("Seen at", strings.TrimSuffix(r.Node+", "+string(r.Direction), ", "))
	row.Facts = f
	return row
}

func (m *mesh) connectionRow(c *flowjoin.Connection) flowRow {
	label := stateLabels[c.State]
	row := flowRow{
		ID:   elementID(c.Source.IP, c.Source.Port, c.Destination.IP, c.Destination.Port, c.Time.UnixNano()),
		Time: c.Time, From: m.endView(c.Source), To: m.endView(c.Destination),
		Port: portOf(c.Protocol, c.Destination.Port), State: label.text, Tone: label.tone,
	}
	var f facts
	f.add("State", label.meaning)
	describeService(&row, &f, c.Service)
	latest := cmp.Or(c.Egress, c.Ingress)
	if total := latest.Total; total.Bytes+total.ReplyBytes > 0 {
		row.Summary = fmt.Sprintf("↑ %s  ↓ %s", size(float64(total.Bytes)), size(float64(total.ReplyBytes)))
	}
	f.add("Source's node", describeHalf(c.Egress))
	f.add("Destination's node", describeHalf(c.Ingress))
	if latest.Encrypted || (c.Ingress != nil && c.Ingress.Encrypted) {
		f.add("Encryption", "WireGuard")
	}
	if c.Moved() {
		row.Summary = "moved to another backend"
		f.add("Moved", "This backend did not accept the connection, so the source's node tried another")
	}
	if c.Authenticated {
		f.add("Authentication", "Required by policy, and verified")
	}
	if d := c.Drop; d != nil {
		row.Summary = d.Reason
		f.add("Dropped", fmt.Sprintf("at %s on %s: %s", d.Direction, d.Node, cmp.Or(d.Reason, "denied by policy")))
		f.add("Detail", clip(600, d.Detail))
		if d.Kind != flow.KindDrop {
			row.Summary, row.Policies = "", policyLinks(d)
			if c.State == flow.StateDropped {
				row.State = "denied"
			}
		}
	}
	for _, p := range c.Policies {
		l := policyLinkOf(p, clusterOf(latest.Node))
		f.link("Policy", l.Title, l.Link)
		if c.Audited && c.Drop == nil {
			row.Policies = append(row.Policies, l)
		}
	}
	switch failure := c.Failure(); {
	case c.Drop != nil:
	case c.Refused():
		row.State = "refused"
		row.Tone = bad
		f[0].Value = failureLabels[outcome.FailureRefused].meaning
	case failure != "" && row.Tone != bad && c.State != flow.StateNodeMissing:
		row.State = failureLabels[failure].text
		row.Tone = bad
		f[0].Value = failureLabels[failure].meaning
	case c.Audited:
		row.State = row.State + ", audited"
		row.Tone = warn
	case c.State == flow.StateAnswered && c.Ended():
		row.State = "closed"
	}
	if row.To.Role != "" && c.Drop == nil {
		row.To.Role = "via proxy"
	}
	row.Facts = f
	return row
}

func describeHalf(r *flow.Record) string {
	if r == nil {
		return "no record"
	}
	text := r.Node + ": " + cmp.Or(string(r.Event), string(r.Verdict))
	if t := r.Total; t != (flow.Counts{}) {
		text += fmt.Sprintf(", packets ↑ %d ↓ %d", t.Packets, t.ReplyPackets)
	}
	return text
}

func describeService(row *flowRow, f *facts, s *flow.Service) {
	if s == nil {
		return
	}
	row.Service = s.Name.String()
	text := row.Service
	if s.Address.IsValid() {
		text += " at " + s.Address.String()
	}
	f.link("Service", text, link("/service", "name", row.Service))
}

func describeRequest(row *flowRow, f *facts, q *flow.Request) {
	row.State = "HTTP " + strconv.Itoa(q.Status)
	row.Tone = good
	row.Summary = strings.TrimSpace(q.Method+" "+clip(200, q.Path)) + " · " + latency(q.Latency)
	switch {
	case q.Status == 0:
		row.State = "no response"
	case q.GRPC != nil && *q.GRPC != 0:
		row.State = "gRPC " + strconv.Itoa(*q.GRPC)
		row.Tone = warn
	case q.GRPC != nil:
		row.State = "gRPC OK"
	case q.Status >= http.StatusBadRequest:
		row.Tone = warn
	}
	if failure := q.Failure(); failure != "" {
		row.Tone = bad
		if failure == outcome.FailureTruncated || failure == outcome.FailureAbandoned {
			row.State = failureLabels[failure].text
		}
		f.add("Failure", failureLabels[failure].meaning)
	}
	f.add("Request", fmt.Sprintf("%s %s%s (%s)", q.Method, q.Host, clip(2000, q.Path), q.Protocol))
	f.add("Latency", latency(q.Latency))
	if q.Retries > 0 {
		f.add("Retries", strconv.Itoa(q.Retries))
	}
	f.add("Proxy's response", q.Local)
	f.add("Parent", q.Parent)
	f.link("Route", q.Route, link("/gateways", "q", q.Route))
	f.link("Trace ID", q.TraceID, link("/flows", "trace-id", q.TraceID))
}

func describeDNS(row *flowRow, f *facts, d *flow.DNS) {
	row.State = cmp.Or(d.RCode, "no response")
	row.Tone = warn
	row.Summary = "DNS " + d.Type + " " + d.Query
	if d.RCode == "NOERROR" {
		row.Tone = good
	}
	var ips []string
	for _, ip := range d.IPs {
		ips = append(ips, ip.String())
	}
	f.add("Query", d.Type+" "+d.Query)
	f.add("CNAMEs", some(d.CNAMEs))
	f.add("Addresses", some(ips))
}
