package flowmetrics

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"time"

	"causeway/identity"
	"causeway/lb/outcome"
	"causeway/observe/flow"
	"causeway/observe/hubble"
)

// An update adds one record to a table.
type update struct {
	*table
	r      *flow.Record
	counts flow.Count
	// forward is from the record's source to its destination, and reverse the
	// opposite.
	forward, reverse path
}

func values(a, b, c, d string) labels { return labels{values: [4]string{a, b, c, d}} }

func (t *table) count(r *flow.Record) {
	from := r.Source.Vertex()
	to := r.Destination.Vertex()
	u := update{
		table: t, r: r, counts: r.Count(),
		forward: path{ends: ends{from, to}, who: [2]*flow.Who{r.Source.Who, r.Destination.Who}},
		reverse: path{ends: ends{to, from}, who: [2]*flow.Who{r.Destination.Who, r.Source.Who}},
	}
	for e := range hubble.Events(r) {
		u.event(e)
	}
	switch {
	case r.Request != nil:
		u.request(r.Request)
	case r.DNS != nil:
		u.dns(r.DNS)
	case r.Kind == flow.KindConnection && r.Verdict != flow.Dropped:
		u.connection()
	}
	if r.Verdict == flow.Dropped {
		u.drop()
	}
	u.verdict()
	if result := resultOf(u.counts); result != "" && r.DNS == nil {
		u.result(result)
	}
}

// result counts how a connection or request went, by Service and by external host.
func (u *update) result(result string) {
	r := u.r
	if r.Direction == flow.Egress && r.Request == nil && !r.Proxied && r.Destination.Identity == identity.World {
		u.add(externalConnections, &u.forward, 1, values(result, "", "", ""))
	}
	if r.Service == nil || u.counts.Witness != flow.Client {
		return
	}

	u.addResult(r.Service, result)
	if r.Kind == flow.KindConnection && u.counts.Connection && !r.EndsAtProxy() {
		u.service(serviceConnections, 1, "")
	}
	switch failure := u.counts.Failure; {
	case r.Request != nil:
	case r.Verdict == flow.Dropped:
		u.service(serviceFailures, 1, hubble.Event{Record: r}.DropReason().String())
	case failure == outcome.FailureRefused:
		u.service(serviceFailures, 1, "CONNECTION_REFUSED")
	case failure == outcome.FailureUnanswered:
		u.service(serviceFailures, 1, "NO_RESPONSE")
	}
}

func (u *update) event(e hubble.Event) {
	p := &u.forward
	if e.Reply {
		p = &u.reverse
	}
	kind, subtype := e.Type()
	u.add(flowsProcessed, p, 1, values(e.Protocol(), kind, subtype, e.Verdict().String()))
}

func (u *update) drop() {
	e := hubble.Event{Record: u.r}
	u.add(drops, &u.forward, 1, values(e.DropReason().String(), e.Protocol(), "", ""))
}

func (u *update) connection() {
	r := u.r
	switch r.Protocol {
	case "TCP":
		u.flags()
	case "ICMPv4", "ICMPv6":
		u.icmp()
	}
	u.add(ports, &u.forward, r.Added.Packets, labels{values: [4]string{r.Protocol}, port: int32(r.Destination.Port)})
	if !r.EndsAtProxy() {
		u.clusters()
		u.zones()
		u.balanced()
	}
}

func (u *update) flags() {
	r := u.r
	family := "IPv4"
	if r.Source.IP.Is6() {
		family = "IPv6"
	}
	flag := func(name string, p *path, set uint8) {
		if set != 0 {
			u.add(tcpFlags, p, 1, values(name, family, "", ""))
		}
	}
	switch r.Event {
	case flow.Opened:
		flag("SYN", &u.forward, r.Flags&hubble.SYN)
	case flow.Established:
		flag("SYN-ACK", &u.reverse, r.ReplyFlags&hubble.SYN)
	case flow.Closed, flow.Reset:
		flag("FIN", &u.forward, r.Flags&hubble.FIN)
		flag("FIN", &u.reverse, r.ReplyFlags&hubble.FIN)
		flag("RST", &u.forward, r.Flags&hubble.RST)
		flag("RST", &u.reverse, r.ReplyFlags&hubble.RST)
	}
}

func (u *update) icmp() {
	r := u.r
	if r.ICMP == nil {
		return
	}
	family := "IPv4"
	name := icmpv4Types[r.ICMP.Type]
	if r.Protocol == "ICMPv6" {
		family = "IPv6"
		name = icmpv6Types[r.ICMP.Type]
	}
	u.add(icmp, &u.forward, r.Added.Packets, values(family, cmp.Or(name, other), "", ""))
	if name == "EchoRequest" {
		u.add(icmp, &u.reverse, r.Added.ReplyPackets, values(family, "EchoReply", "", ""))
	}
}

// clusters counts the bytes that the record's own end has sent and received.
// Both ends see a connection, so a sum over all nodes has each byte once per
// metric.
func (u *update) clusters() {
	r := u.r
	client := u.forward.ends[0].Cluster
	server := u.forward.ends[1].Cluster
	if client == "" || server == "" {
		return
	}
	none := path{pair: u.none}
	forward := values(client, server, "", "")
	reverse := values(server, client, "", "")
	forSource := r.Direction == flow.Egress
	forDestination := r.Direction == flow.Ingress
	// Within a node only pods have records, and not the proxies or other host
	// processes. So one record counts for both ends.
	if from, to := r.Source.Who, r.Destination.Who; client == server && from.Node != "" && from.Node == to.Node {
		if to.Namespace != "" {
			forSource = forDestination
		}
		forDestination = forSource
	}
	if forSource {
		if r.Event == flow.Opened {
			u.add(clusterConnections, &none, 1, forward)
		}
		u.add(clusterSent, &none, r.Added.Bytes, forward)
		u.add(clusterReceived, &none, r.Added.ReplyBytes, reverse)
	}
	if forDestination {
		u.add(clusterReceived, &none, r.Added.Bytes, forward)
		u.add(clusterSent, &none, r.Added.ReplyBytes, reverse)
	}
}

// balanced counts the bytes of a connection that was balanced at L4.
func (u *update) balanced() {
	if r := u.r; r.Service != nil && u.counts.Witness == flow.Client {
		u.service(serviceReceived, r.Added.Bytes, "")
		u.service(serviceSent, r.Added.ReplyBytes, "")
	}
}

func (u *update) service(m id, n uint64, reason string) {
	s := u.r.Service
	u.add(m, &u.forward, n, values(s.Namespace, s.Name.Name, reason, ""))
}

func (u *update) verdict() {
	r := u.r
	match := "none"
	switch {
	case r.Source.Identity == identity.Host && len(r.Policies) == 0:
		return // A node always reaches its pods, for probes.
	case r.Kind == flow.KindPolicy:
		if r.Verdict == flow.Forwarded || r.Verdict == flow.Redirected {
			match = "l3-l4"
		}
	case len(r.Policies) == 0 && r.Verdict == flow.Forwarded:
		return // No policy applies.
	case r.Request != nil:
		match = "l7/http"
	case r.DNS != nil:
		match = "l7/dns"
	default:
		return
	}
	action := string(r.Verdict)
	if r.Verdict == flow.Audited {
		action = "audit"
	}
	u.add(verdicts, &u.forward, 1, values(string(r.Direction), match, action, ""))
	for _, p := range r.Policies {
		u.add(policyVerdicts, &u.forward, 1, values(p.Kind, p.Namespace, p.Name, action))
	}
}

// httpSeries holds a histogram, or in its first bucket a counter's exemplar.
type httpSeries struct {
	sum     float64
	buckets []uint64
	// exemplars is nil until a sampled request has been seen.
	exemplars []exemplar
}

type exemplar struct {
	trace string
	value float64
	time  time.Time
}

func (u *update) request(q *flow.Request) {
	method := methodLabel(q.Method)
	reporter := "client"
	if u.r.Direction == flow.Ingress {
		reporter = "server"
	}
	counter := u.add(httpRequests, &u.forward, 1,
		values(method, hubble.HTTPProtocol(q), statusLabel(q.Status), reporter))
	if q.Status == http.StatusSwitchingProtocols {
		return // Its latency is the lifetime of a WebSocket.
	}
	histogram := u.add(httpDuration, &u.forward, 1, values(method, reporter, "", ""))
	if histogram.http == nil {
		histogram.http = &httpSeries{buckets: make([]uint64, len(latencyBounds)+1)}
	}
	h := histogram.http
	seconds := q.Latency.Seconds()
	bucket, _ := slices.BinarySearch(latencyBounds[:], seconds)
	h.buckets[bucket]++
	h.sum += seconds
	// The tracing backend has only sampled traces.
	if !q.Sampled || q.TraceID == "" {
		return
	}
	if h.exemplars == nil {
		h.exemplars = make([]exemplar, len(h.buckets))
	}
	if counter.http == nil {
		counter.http = &httpSeries{exemplars: make([]exemplar, 1)}
	}
	h.exemplars[bucket] = exemplar{q.TraceID, seconds, u.r.Time}
	counter.http.exemplars[0] = exemplar{q.TraceID, 1, u.r.Time}
}

// maxIPsReturned caps the ips_returned label.
const maxIPsReturned = 16

func (u *update) dns(d *flow.DNS) {
	qtype := qtypeLabel(d.Type)
	if u.r.Verdict == flow.Dropped {
		u.add(dnsQueries, &u.forward, 1, values("Policy denied", qtype, "0", ""))
		return
	}
	u.add(dnsQueries, &u.forward, 1, values("", qtype, "0", ""))
	if d.RCode == "" {
		return
	}
	u.add(dnsResponses, &u.forward, 1,
		values(rcodeLabel(d.RCode), qtype, strconv.Itoa(min(len(d.IPs), maxIPsReturned)), ""))
	var v4 uint64
	for _, ip := range d.IPs {
		if ip.Is4() {
			v4++
		}
	}
	u.add(dnsResponseTypes, &u.forward, v4, values("A", qtype, "", ""))
	u.add(dnsResponseTypes, &u.forward, uint64(len(d.IPs))-v4, values("AAAA", qtype, "", ""))
	u.add(dnsResponseTypes, &u.forward, uint64(len(d.CNAMEs)), values("CNAME", qtype, "", ""))
}
