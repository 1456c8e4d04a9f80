package ui

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/lb/outcome"
	"causeway/observe/flow"
	"causeway/observe/ui/internal/redact"
	"causeway/observe/ui/internal/servicemap"
)

// failureLabels say what happened, and do not guess why.
var failureLabels = map[outcome.Failure]struct{ text, meaning string }{
	outcome.FailureRefused:    {"refused", "The destination reset the SYN. Check that it listens on this port."},
	outcome.FailureUnanswered: {"unanswered", "The source got no reply."},
	outcome.FailureDenied:     {"denied", "A policy, source ranges, a limit or a client certificate check denied it."},
	outcome.FailureNoBackend:  {"no backend", "The Service had no usable backend."},
	outcome.FailureReset:      {"reset", "It was reset before it was complete."},
	outcome.FailureTruncated:  {"truncated", "The response began, and was not completed."},
	outcome.FailureAbandoned:  {"abandoned", "The client gave up before the response began."},
	outcome.FailureHTTP:       {"5xx", "The response had a 5xx status."},
	outcome.FailureGRPC:       {"gRPC error", "The gRPC status reports a fault of the server."},
	outcome.FailureDropped:    {"dropped", "A node dropped it."},
	outcome.FailureUnresolved: {"unresolved", "DNS returned NXDOMAIN for the Service's name."},
}

// failureCount is the number of failures of one kind.
type failureCount struct {
	Kind          outcome.Failure
	Text, Meaning string
}

// failureCounts returns the most frequent kind first.
func failureCounts(f flow.Failures) (all []failureCount) {
	counts := maps.Collect(f.All())
	for kind, n := range f.All() {
		label := failureLabels[kind]
		times := " "
		if kind == outcome.FailureHTTP || kind == outcome.FailureGRPC || kind == outcome.FailureNoBackend {
			times = " × " // These labels are nouns.
		}
		all = append(all, failureCount{kind, fmt.Sprint(n, times, label.text), label.meaning})
	}
	slices.SortStableFunc(all, func(a, b failureCount) int { return cmp.Compare(counts[b.Kind], counts[a.Kind]) })
	return all
}

// target is what clients dialed: a Service, or else a gateway's route, or else
// a workload or external host.
type target struct {
	service, route string
	vertex         flow.Vertex
}

// targetOf takes an edge of [flow.Graph.Hops]. It returns false for traffic that
// says nothing about the mesh: anyone can send anything to a public address, and
// the kubelet probes pods that are still starting.
func targetOf(e flow.Edge) (target, bool) {
	switch {
	case e.Service != "":
		return target{service: e.Service}, true
	case e.To.Kind != "" && e.Route != "":
		return target{route: e.Route, vertex: e.To}, true
	}
	return target{vertex: e.To}, (e.From.Namespace != "" || e.From.Workload == redact.Others) && e.From.Kind == ""
}

func (t target) name() string {
	if t.route != "" {
		return strings.Replace(t.route, "/", " ", 1)
	}
	return cmp.Or(t.service, vertexName(t.vertex))
}

// demand is the traffic to one target.
type demand struct {
	target
	flow.Tally
	clients map[flow.Vertex]flow.Tally
	// failedAt counts the failures by the destination's cluster.
	failedAt map[string]uint64
	// through has the Services by which clients have sent a workload the requests that it denies.
	through []string
}

// failsMostlyAt reports whether most failures were of traffic to some clusters.
func (d *demand) failsMostlyAt(clusters map[string]bool) bool {
	var failed uint64
	for cluster := range clusters {
		failed += d.failedAt[cluster]
	}
	return 2*failed > d.Failures.Total()
}

// failingClients returns the clients for which the target fails, the worst first.
// Other clients' successes must not hide that one is cut off.
func (d *demand) failingClients() (all []flow.Vertex) {
	for client, t := range d.clients {
		if t.Failing() || (d.Failing() && t.Failures.Total() > 0) {
			all = append(all, client)
		}
	}
	// The order ignores the counts, so that it does not change with each refresh.
	slices.SortFunc(all, func(a, b flow.Vertex) int {
		return cmp.Or(cmp.Compare(severity(d.clients[b]), severity(d.clients[a])), servicemap.Compare(a, b))
	})
	return all
}

// Severities order lists, and choose their colors.
const (
	noFailures = iota
	fewFailures
	// onlyDenials may be what the policy's author intended.
	onlyDenials
	manyFailures
)

func severity(t flow.Tally) int {
	faults := t
	faults.Failures.Denied = 0
	switch {
	case faults.Failing():
		return manyFailures
	case t.Failing() && t.Failures.Most() == outcome.FailureDenied:
		return onlyDenials
	case t.Failing():
		return manyFailures
	case t.Failures.Total() > 0:
		return fewFailures
	}
	return noFailures
}

// severity is that of the whole or of the worst client. d may be nil.
func (d *demand) severity() (worst int) {
	if d == nil {
		return noFailures
	}
	for _, t := range d.clients {
		worst = max(worst, severity(t))
	}
	return max(worst, severity(d.Tally))
}

// traffic is a graph by target.
type traffic struct {
	window  time.Duration
	demands map[target]*demand
	// unchecked says why there is no current graph, and loading that one is expected.
	unchecked string
	loading   bool
}

func trafficOf(g flow.Graph) traffic {
	t := traffic{window: g.Window, demands: map[target]*demand{}}
	// Where kube-proxy balances a Service, the backend's node counts its failures
	// again, without the Service. Only that node knows of denials.
	type client struct {
		flow.Vertex
		toNamespace string
	}
	counted := map[client]bool{}
	for _, e := range g.Edges {
		if e.Service+".svc" == e.To.Namespace+"/"+e.To.Workload && e.Failures.Total() > 0 {
			counted[client{e.From, e.To.Namespace}] = true
		}
	}
	for _, e := range g.Edges {
		key, ok := targetOf(e)
		if !ok || (e.Service == "" && e.Failures.Denied == 0 && counted[client{e.From, e.To.Namespace}]) {
			continue
		}
		d := t.demands[key]
		if d == nil {
			d = &demand{target: key, clients: map[flow.Vertex]flow.Tally{}, failedAt: map[string]uint64{}}
			t.demands[key] = d
		}
		d.Add(e.Tally)
		d.failedAt[e.To.Cluster] += e.Failures.Total()
		d.clients[e.From] = servicemap.Sum(d.clients[e.From], e.Tally)
	}

	// An HTTP rule's denials count at the backend, whose node does not know the Service.
	for _, e := range g.Edges {
		if d := t.demands[target{vertex: e.To}]; d != nil && e.Service != "" && e.Denials > 0 && e.Failures.Denied == 0 {
			d.through = append(d.through, e.Service)
		}
	}
	return t
}

// currentTraffic does not use an old graph, which proves nothing about now.
func currentTraffic(res result[flow.Graph]) traffic {
	switch {
	case errors.Is(res.err, flow.ErrOff):
		return traffic{unchecked: "flows are turned off"}
	case res.err != nil:
		return traffic{unchecked: clip(200, res.err.Error())}
	case time.Since(res.at) > fetchTimeout:
		return traffic{unchecked: "waiting for the flows", loading: true}
	}
	return trafficOf(res.value)
}

// service returns nil for a Service without traffic.
func (t traffic) service(name string) *demand { return t.demands[target{service: name}] }

func (t traffic) rates(service string) rates {
	if d := t.service(service); d != nil {
		return ratesOf(d.Tally, t.window)
	}
	return rates{}
}

// failing returns the targets that an operator should hear of, the worst first.
func (t traffic) failing() (all []*demand) {
	severities := map[*demand]int{}
	for _, d := range t.demands {
		severities[d] = d.severity()
		if severities[d] > fewFailures {
			all = append(all, d)
		}
	}
	slices.SortFunc(all, func(a, b *demand) int {
		return cmp.Or(severities[b]-severities[a], cmp.Compare(a.name(), b.name()),
			servicemap.Compare(a.vertex, b.vertex))
	})
	return all
}

// trafficProblem describes a failing target.
func (m *mesh) trafficProblem(d *demand, window time.Duration) *problemCard {
	clients := d.failingClients()
	var names, kinds []string
	var failed flow.Tally
	for _, c := range clients {
		failed.Add(d.clients[c])
		names = append(names, strings.TrimPrefix(c.Cluster+"/"+vertexName(c), "/"))
	}
	for _, c := range failureCounts(failed.Failures) {
		kinds = append(kinds, c.Text)
	}
	p := &problemCard{Key: elementID("traffic", d.target), Title: d.name(), Tone: warn, subject: d.name()}
	p.add(problemMessage{Text: fmt.Sprintf("Failures in the last %s: %s. From %s.",
		period(window), strings.Join(kinds, ", "), some(names))})
	if services := slices.Compact(slices.Sorted(slices.Values(d.through))); len(services) > 0 {
		p.add(problemMessage{Text: fmt.Sprintf("The denied requests came through the Service %s.", some(services))})
	}
	p.denials = d.severity() == onlyDenials
	if p.denials {
		p.Advice = "If the denials are not intended, find their policy under Recent drops."
	} else {
		p.Tone = bad
	}
	switch anyFailure := string(outcome.AnyFailure); {
	case d.service != "":
		p.Title, p.Link = "Service "+d.service, link("/service", "name", d.service)
		if cluster := m.clientCluster(clients); cluster != "" {
			p.Command = m.command(cluster, "troubleshoot", "service/"+d.service)
		}
	case d.route != "":
		p.Title += " of " + d.vertex.Kind + " " + vertexName(d.vertex)
		p.Link, p.Command = link("/gateways", "q", d.route), m.command(d.vertex.Cluster, "gateway", "list")
	default:
		p.Title = "Traffic to " + d.name()
		p.Link = link("/flows", append(vertexFilters("to-", asRecorded(d.vertex)), "failure", anyFailure)...)
	}
	return p
}

// clientCluster returns the cluster in which to troubleshoot, or "".
func (m *mesh) clientCluster(clients []flow.Vertex) string {
	for _, c := range clients {
		if c.Cluster != "" {
			return c.Cluster
		}
	}
	if len(m.views) > 0 {
		return m.views[0].cluster()
	}
	return ""
}
