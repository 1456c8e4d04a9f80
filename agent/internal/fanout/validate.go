package fanout

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"causeway/identity"
	"causeway/observe/flow"
)

// Limits on the data accepted from a peer.
const (
	maxNodes      = 5000 // Kubernetes' own limit
	maxName       = 253
	maxText       = 1024
	maxLabelBytes = 4096 // for each end
	maxList       = 16
	maxCount      = 1 << 53
	// maxAhead is twice the clock skew that a mesh tolerates.
	maxAhead = time.Minute
	// exactLast is the largest Last that flow.Merge applies to a whole cluster.
	exactLast = 10_000
)

// inValidation is the Where of a peer's records that were rejected.
const inValidation = "validation"

var (
	noIP       netip.Addr
	nodeSyntax = regexp.MustCompile(`^[a-zA-Z0-9][-_.a-zA-Z0-9]*$`)
	oldest     = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
)

// owner is a cluster with its real addresses.
type owner struct {
	reader
	ranges []netip.Prefix
	// nodeIPs lists its nodes' IPs as they are now, since a stream may be long.
	nodeIPs func() map[netip.Addr]bool
}

func (m *Mesh) owner(c identity.ClusterInfo) owner {
	var ips map[netip.Addr]bool
	var listed time.Time
	return owner{reader{c.Name, c.ID}, c.Ranges(), func() map[netip.Addr]bool {
		if time.Since(listed) > time.Second {
			ips = map[netip.Addr]bool{}
			listed = time.Now()
			for _, n := range m.cfg.Nodes(c.Name) {
				ips[n.Endpoint.Addr()], ips[n.OtherAddress] = true, true
				for _, a := range n.PodSides {
					ips[a] = true
				}
			}
		}
		return ips
	}}
}

func (o owner) hasIP(ip netip.Addr) bool {
	return slices.ContainsFunc(o.ranges, func(p netip.Prefix) bool { return p.Contains(ip) }) || o.nodeIPs()[ip]
}

// validator filters one response from a peer. The peer may report only for its own nodes,
// and only on its traffic with this cluster. A record that it rejects, such as one dated
// over a minute ahead, counts as lost in "validation". It removes an IP that is outside its
// end's cluster.
type validator struct {
	req        request
	matcher    *flow.Matcher
	aliases    identity.Aliases
	self, peer owner
	yield      func(message) error

	nodes                   map[string]bool
	records, edges, notices uint64
	hasSeries               bool
	// rejected counts the records since they were last reported.
	rejected uint64
	reported time.Time
}

func newValidator(
	req request, aliases identity.Aliases, self, peer owner, yield func(message) error,
) (*validator, error) {
	matcher, err := req.Query.Compile()
	return &validator{
		req: req, matcher: matcher, aliases: aliases, self: self, peer: peer, yield: yield, nodes: map[string]bool{},
	}, err
}

var errExcessData = errors.New("sent more than was requested")

// accept takes one field of a message, and ignores those it does not know.
func (v *validator) accept(m message) error {
	q := v.req.Query
	switch {
	case m.Record != nil && v.req.Operation == observe:
		v.records++
		if !q.Follow &&
			((q.First > 0 && v.records > q.First) || (q.Last > 0 && q.Last <= exactLast && v.records > q.Last)) {
			return errExcessData
		}
		return v.acceptRecord(m.Record)
	case m.Series != nil && v.req.Service != "":
		return v.acceptSeries(*m.Series)
	case m.Edge != nil && v.req.Operation == graph && v.req.Service == "":
		v.edges++
		if v.edges > flow.MaxEdges {
			return errExcessData
		}
		if !v.edge(m.Edge) {
			return nil
		}
		return v.yield(message{Edge: m.Edge})
	}
	v.notices++
	if len(m.Nodes) > 1 || (!q.Follow && v.notices > 8*maxNodes) {
		return errExcessData
	}
	switch {
	case len(m.Nodes) == 1:
		if s := m.Nodes[0]; v.node(&s.Node) && (v.req.Operation != graph || s.Error != "" || v.req.Service != "") {
			return v.yield(stateMessage(stateOf(s)))
		}
	case m.Lost != nil && v.req.Operation == observe:
		if l := *m.Lost; v.node(&l.Node) {
			l.Count = min(l.Count, maxCount)
			if l.Where != flow.InKernel && l.Where != flow.InProxy {
				l.Where = flow.InReader
			}
			return v.yield(message{Lost: &l})
		}
	}
	// A peer's window and omitted edges are ignored: they would change the rates
	// of this cluster's own edges.
	return nil
}

func (v *validator) acceptRecord(r *flow.Record) error {
	if !v.record(r) {
		v.rejected++
		if time.Since(v.reported) < time.Second {
			return nil
		}
		return v.reportRejected()
	}
	if !v.matcher.Match(r) {
		return nil
	}
	return v.yield(message{Record: r})
}

func (v *validator) reportRejected() error {
	if v.rejected == 0 {
		return nil
	}
	lost := &flow.Lost{Node: v.peer.Name + "/", Count: v.rejected, Where: inValidation}
	v.rejected = 0
	v.reported = time.Now()
	return v.yield(message{Lost: lost})
}

// node forces a node's name into the peer's cluster.
func (v *validator) node(name *string) bool {
	node := (*name)[strings.LastIndexByte(*name, '/')+1:]
	if !v.nodes[node] && (len(v.nodes) >= maxNodes || len(node) > maxName || !nodeSyntax.MatchString(node)) {
		return false
	}
	*name = v.peer.Name + "/" + node
	v.nodes[(*name)[len(v.peer.Name)+1:]] = true
	return true
}

func plausible(t time.Time) bool { return t.After(oldest) && time.Until(t) <= maxAhead }

func stateOf(s flow.NodeState) flow.NodeState {
	state := flow.NodeState{Node: s.Node, Error: text(s.Error, maxText), Version: text(s.Version, maxName)}
	if plausible(s.Started) && plausible(s.Complete) {
		state.Started, state.Complete = s.Started.UTC(), s.Complete.UTC()
		if plausible(s.FailuresComplete) {
			state.FailuresComplete = s.FailuresComplete.UTC()
		}
	}
	return state
}

// record repairs r in place, and reports whether it is acceptable.
func (v *validator) record(r *flow.Record) bool {
	theirs := &r.Source
	ours := &r.Destination
	direction := flow.Egress
	if v.peer.owns(r.Destination) {
		theirs, ours, direction = ours, theirs, flow.Ingress
	}
	if !v.peer.owns(*theirs) || !v.self.owns(*ours) || !plausible(r.Time) || !wellFormed(r) || !v.node(&r.Node) {
		return false
	}
	// The peer cannot report on this cluster's end. Only its gateway's requests
	// enter it (ingress) on their way here.
	if r.Kind != flow.KindRequest || r.Direction != flow.Ingress {
		r.Direction = direction
	}
	*theirs, *ours = cleanEnd(*theirs, v.peer, v.aliases), cleanEnd(*ours, v.self, nil)
	r.Time = r.Time.UTC() // An offset such as +24:00 can be decoded, but not encoded.
	r.Reason, r.Protocol = text(r.Reason, maxName), text(r.Protocol, maxList)
	r.Detail = text(r.Detail, maxText)
	r.Total, r.Added = cleanCounts(r.Total), cleanCounts(r.Added)
	r.Authenticated = r.Authenticated && r.Verdict != flow.Dropped
	if s := r.Service; s != nil {
		s.Namespace, s.Name.Name, s.Address = text(s.Namespace, maxName), text(s.Name.Name, maxName), netip.AddrPort{}
		s.Import = text(s.Import, maxName)
	}
	r.Policies = slices.Clone(r.Policies[:min(len(r.Policies), maxList)])
	for i := range r.Policies {
		p := &r.Policies[i]
		p.Cluster = v.peer.Name
		cleanAll(maxName, &p.Kind, &p.Namespace, &p.Name)
	}
	cleanL7(r)
	return true
}

func wellFormed(r *flow.Record) bool {
	return slices.Contains([]flow.Kind{
		flow.KindConnection, flow.KindDrop, flow.KindPolicy, flow.KindDNS, flow.KindRequest,
	}, r.Kind) &&
		slices.Contains([]flow.Event{
			"", flow.Opened, flow.Established, flow.Updated, flow.Closed, flow.Reset,
		}, r.Event) &&
		slices.Contains([]flow.Verdict{flow.Forwarded, flow.Dropped, flow.Audited, flow.Redirected}, r.Verdict) &&
		(r.Kind == flow.KindRequest) == (r.Request != nil) && (r.Kind == flow.KindDNS) == (r.DNS != nil)
}

// cleanEnd removes an IP that is not its cluster's, and applies the aliases.
func cleanEnd(e flow.End, of owner, aliases identity.Aliases) flow.End {
	if !of.hasIP(e.RealIP()) {
		e.IP = noIP
		e.Real = noIP
	}
	e = localized(e, of.Name, aliases)
	cleanAll(maxName, &e.Node, &e.Namespace, &e.Pod, &e.Workload, &e.WorkloadKind)
	e.Locality = e.Locality.Sanitized()
	e.Services = slices.Clone(e.Services[:min(len(e.Services), maxList)])
	for i := range e.Services {
		cleanAll(maxName, &e.Services[i])
	}
	size := 0
	labels := make(map[string]string, min(len(e.Labels), maxList))
	for key, value := range e.Labels {
		// An entry's overhead counts, or many short labels would take more.
		size += len(key) + len(value) + 32
		if size > maxLabelBytes {
			labels = nil
			break
		}
		labels[text(key, maxLabelBytes)] = text(value, maxLabelBytes)
	}
	e.Labels = labels
	if len(labels) == 0 {
		e.Labels = nil
	}
	return e
}

func cleanL7(r *flow.Record) {
	if q := r.Request; q != nil {
		cleanAll(maxName, &q.Protocol, &q.Method, &q.Host, &q.Local, &q.TraceID)
		cleanAll(maxText, &q.Path, &q.Parent, &q.Route)
		q.Path, _, _ = strings.Cut(q.Path, "?")
		q.Status = min(max(q.Status, 0), 999)
		q.Retries = min(max(q.Retries, 0), 999)
		q.Latency = min(max(q.Latency, 0), maxCount)
		if q.GRPC != nil {
			*q.GRPC = min(max(*q.GRPC, 0), 255)
		}
	}
	if d := r.DNS; d != nil {
		cleanAll(maxName, &d.Query, &d.Type, &d.RCode)
		d.Unresolved = "" // It is never set for traffic between clusters.
		d.IPs = slices.Clone(d.IPs[:min(len(d.IPs), maxList)])
		d.CNAMEs = slices.Clone(d.CNAMEs[:min(len(d.CNAMEs), maxList)])
		for i, ip := range d.IPs {
			d.IPs[i] = ip.WithZone("") // a zone is arbitrary text
		}
		for i := range d.CNAMEs {
			cleanAll(maxName, &d.CNAMEs[i])
		}
	}
}

// edge repairs e in place, and reports whether it is acceptable.
func (v *validator) edge(e *flow.Edge) bool {
	switch from, to := e.From.Cluster, e.To.Cluster; {
	case from == v.self.Name && to == v.peer.Name:
		e.Egress = flow.Tally{} // this cluster counts that itself
	case from != v.peer.Name || to != v.self.Name:
		return false
	}
	cleanAll(maxName, &e.From.Namespace, &e.From.Workload, &e.To.Namespace, &e.To.Workload, &e.Protocol)
	cleanAll(3*maxName, &e.Service, &e.Route)
	e.From.Host = ""
	e.From.Kind = ""
	e.To.Host = ""
	e.To.Kind = ""
	if g := &e.Gateway; *g != (flow.Vertex{}) {
		g.Cluster = v.peer.Name
		g.Host = ""
		cleanAll(maxName, &g.Kind, &g.Namespace, &g.Workload)
	}
	e.Tally, e.Egress, e.Ingress = flow.Tally{}, cleanTally(e.Egress), cleanTally(e.Ingress)
	return true
}

func cleanCounts(c flow.Counts) flow.Counts {
	return flow.Counts{
		Packets: min(c.Packets, maxCount), Bytes: min(c.Bytes, maxCount),
		ReplyPackets: min(c.ReplyPackets, maxCount), ReplyBytes: min(c.ReplyBytes, maxCount),
	}
}

func cleanTally(t flow.Tally) flow.Tally {
	requests := min(t.Requests, maxCount)
	drops := min(t.Drops, maxCount)
	var failures flow.Failures
	for kind, n := range t.Failures.All() {
		failures.Add(kind, min(n, maxCount))
	}
	return flow.Tally{
		Failures: failures, Counts: cleanCounts(t.Counts), Connections: min(t.Connections, maxCount), Requests: requests,
		Errors:  min(t.Errors, requests),
		Latency: min(max(t.Latency, 0), maxCount), Drops: drops, Denials: min(t.Denials, drops),
	}
}

func cleanAll(limit int, all ...*string) {
	for _, s := range all {
		*s = text(*s, limit)
	}
}

// text returns at most limit bytes of s, with unprintable characters escaped.
func text(s string, limit int) string {
	unprintable := func(r rune) bool { return !unicode.IsPrint(r) }
	if len(s) <= limit && !strings.ContainsFunc(s, unprintable) {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		part := string(r)
		if unprintable(r) {
			part = strings.Trim(fmt.Sprintf("%+q", r), "'")
		}
		if b.Len()+len(part) > limit {
			break
		}
		b.WriteString(part)
	}
	return b.String()
}
