package causes

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
)

// diagnosis is the state of one call of Find.
type diagnosis struct {
	Evidence
	// subject is the Service's name, or "".
	subject string
	// attempts is sorted by time, as is each of streams.
	attempts []*attempt
	streams  map[stream][]*attempt
	// pods names the backends that appear in flows.
	pods map[backend]string
	// responds has the targets that have sent data, so their protocol is not one-way.
	responds map[string]bool
	// imports has the ServiceImports' names, by derived name.
	imports map[lb.Name]string
	// tableDrops has the drops for a full connection table, by node and sorted by time.
	tableDrops map[string][]*attempt
	// listened is computed on first use.
	listened map[clusterPort]time.Time
	findings []*finding
	byKey    map[findingKey]*finding
}

func newDiagnosis(e Evidence) *diagnosis {
	d := &diagnosis{
		Evidence: e, streams: map[stream][]*attempt{}, pods: map[backend]string{}, byKey: map[findingKey]*finding{},
		responds: map[string]bool{}, imports: map[lb.Name]string{}, tableDrops: map[string][]*attempt{},
	}
	if e.Service != nil {
		d.subject = e.Service.Name.String()
		d.imports[e.Service.Name] = lb.ImportName(e.Service.Declared)
	}
	for _, item := range e.Traffic.Items {
		if a := attemptOf(item); a != nil {
			a.target = cmp.Or(d.subject, a.target)
			d.attempts = append(d.attempts, a)
		}
	}
	slices.SortStableFunc(d.attempts, func(a, b *attempt) int { return a.at.Compare(b.at) })
	for _, a := range d.attempts {
		d.streams[a.stream()] = append(d.streams[a.stream()], a)
		if b, ok := a.backend(); ok {
			d.pods[b] = podName(a.to)
		}
		if a.record.ReplyFlags&tcpPSH != 0 {
			d.responds[a.target] = true
		}
		if a.reason() == flow.ReasonTableFull {
			d.tableDrops[a.record.Node] = append(d.tableDrops[a.record.Node], a)
		}
		if s := a.service; s != nil && s.Import != "" {
			d.imports[s.Name] = s.Import
		}
		if a.at.After(d.Now) {
			d.Now = a.at // This machine's clock is behind.
		}
	}
	return d
}

// role is how a finding relates to others.
type role int

const (
	// independent neither explains nor needs other findings.
	independent role = iota
	// blocker keeps traffic from its backend, so it explains symptoms.
	blocker
	// symptom is reported only if no blocker explains it.
	symptom
)

type findingKey struct {
	id ID
	// variant separates findings with the same ID, such as by policy.
	variant string
	target  string
}

// finding collects the evidence for one cause.
type finding struct {
	findingKey
	role role
	// failures is sorted by time. probes are the test connections that failed.
	failures []*attempt
	probes   []Probe
	// describe returns the Cause's Text and Fix.
	describe func(*finding) (text, fix string)
	// live is the impact according to a live check, or "" if only flows show it.
	live, impact Impact
	// configured means that configuration rejects the traffic, perhaps by intent.
	configured bool
	// doubtful means that the failures may be normal traffic.
	doubtful bool
	// peer is the cluster without agents, for PeerAgentsDown.
	peer string
}

// find returns the finding with like's key, which it adds if there is none.
func (d *diagnosis) find(like finding) *finding {
	f := d.byKey[like.findingKey]
	if f == nil {
		f = &like
		d.byKey[f.findingKey] = f
		d.findings = append(d.findings, f)
	}
	return f
}

// state adds the result of a live check.
func (d *diagnosis) state(id ID, impact Impact, r role, target, text, fix string) *finding {
	return d.find(finding{findingKey: findingKey{id, text, target}, role: r, live: impact, describe: fixed(text, fix)})
}

func fixed(text, fix string) func(*finding) (string, string) {
	return func(*finding) (string, string) { return text, fix }
}

func (f *finding) latest() *attempt { return f.failures[len(f.failures)-1] }

// each returns a list of one property of the failures.
func (f *finding) each(of func(*attempt) string) string {
	names := make([]string, len(f.failures))
	for i, a := range f.failures {
		names[i] = of(a)
	}
	return list(names)
}

func (f *finding) clients() string {
	return f.each(func(a *attempt) string { return workloadName(a.from) })
}

// explainNoBackend are the causes that say why a Service has no backend.
var explainNoBackend = []ID{
	BackendsWithheld, NotGlobal, NotShared, NotExported, OutOfScope, PortsDiffer, NamespaceDiffers, IPFamilyDiffers,
}

// followsFrom reports whether f is only a consequence of other.
func (f *finding) followsFrom(other *finding) bool {
	if other == f || other.impact.rank() > f.impact.rank() {
		return false
	}
	switch live, sameTarget := other.live != "", other.target == "" || other.target == f.target; {
	case f.id == other.id && (f.id == RouteInvalid || f.id == NoBackend || f.id == CertificateExpired):
		return live && f.live == "" && sameTarget // The configuration has the details.
	case f.id == NoBackend && slices.Contains(explainNoBackend, other.id):
		return sameTarget && (other.role == blocker || (other.id == NotGlobal && f.live == ""))
	case f.id == NameNotResolved || (f.id == DNSFailed && f.variant == "NXDOMAIN"):
		return other.id == ImportFailed || (f.id == DNSFailed && other.id == NameNotResolved)
	case f.id == TLSFailed:
		return other.id == CertificateExpired && live && f.latest().record.Request == nil
	case f.id == NodeDown && f.impact == Failing:
		return other.id == NodeUnreachable
	case f.id == BackendStopped && other.id == PeerAgentsDown:
		// A node refuses connections for a pod that is gone, which only an agent would withdraw.
		elsewhere := func(a *attempt) bool { return a.to.Cluster != other.peer }
		return len(f.probes) == 0 && !slices.ContainsFunc(f.failures, elsewhere)
	case f.id == PacketsLost:
		return other.id == NodeUnreachable || other.id == NodeDown || other.id == PeerDisconnected ||
			other.id == PeerAgentsDown
	case f.role != symptom || other.role != blocker:
		return false
	case (live && sameTarget) || len(f.failures) == 0:
		return true
	}
	// A denied scanner does not explain why another client waits. A proxy connects
	// with its client's identity, and a gateway with its own for all clients.
	type pair struct{ client, target string }
	affected := map[pair]bool{}
	for _, a := range other.failures {
		for _, client := range a.clientKeys() {
			affected[pair{client, a.target}], affected[pair{client, workloadName(a.to)}] = true, true
			affected[pair{client, inNamespace(a.to)}] = true
		}
	}
	return slices.ContainsFunc(f.failures, func(a *attempt) bool {
		to := workloadName(a.to)
		if a.to.WorkloadKind == flow.ClusterIPKind {
			to = inNamespace(a.to) // Only the backend's records name the pod.
		}
		return slices.ContainsFunc(append(a.clientKeys(), identityKey(identity.Ingress)), func(client string) bool {
			return affected[pair{client, a.target}] || affected[pair{client, to}]
		})
	})
}

// clientKeys identifies the client. The records of a proxy's connection may have
// only one of the two.
func (a *attempt) clientKeys() []string {
	return []string{identityKey(a.from.Identity), workloadName(a.from)}
}

func identityKey(n identity.Number) string { return fmt.Sprint("identity ", uint32(n)) }

func inNamespace(e flow.End) string { return "namespace " + e.Cluster + "/" + e.Namespace }

const (
	// activeWindow is how long failures count as current if nothing shows their end.
	activeWindow = time.Minute
	// minQuiet exceeds the delay with which an unanswered connection is recorded.
	minQuiet = 4 * time.Second
	// coincidence is the probability below which a run of other outcomes is not
	// taken for luck.
	coincidence = 0.001
)

// impactOf judges a finding by the attempts of the clients that it affected, so
// that other clients' traffic does not hide it.
func (d *diagnosis) impactOf(f *finding) Impact {
	if len(f.failures) == 0 || f.live == Failing {
		return f.live
	}
	impact := Over
	byStream := map[stream][]*attempt{}
	for _, a := range f.failures {
		byStream[a.stream()] = append(byStream[a.stream()], a)
	}
	recovered := d.recovered(f)
	for s, failures := range byStream {
		if one := d.impactOn(d.streams[s], failures, recovered); one.rank() < impact.rank() {
			impact = one
		}
	}
	if f.doubtful && impact == Failing {
		return Degraded
	}
	if f.live != "" && f.live.rank() < impact.rank() {
		return f.live
	}
	return impact
}

// impactOn judges the failures among all attempts of one stream.
func (d *diagnosis) impactOn(all, failures []*attempt, recovered bool) Impact {
	first := failures[0].at
	last := failures[len(failures)-1].at
	start := d.Now.Add(-activeWindow)
	// Before Traffic.Since only failures are known, which would inflate their share.
	if since := d.Traffic.Since; since.After(start) && count(all, since, d.Now) > 0 {
		start = since
	}
	var gap time.Duration
	for i := 1; i < len(failures); i++ {
		gap = max(gap, failures[i].at.Sub(failures[i-1].at))
	}
	quiet := d.Now.Sub(failures[len(failures)-1].ended())
	later := count(all, last.Add(1), d.Now)
	share := float64(len(failures)) / float64(count(all, first, last))
	ended := later >= flow.MinFailures && math.Pow(1-share, float64(later)) < coincidence
	if quiet > activeWindow || ((ended || recovered) && quiet > max(minQuiet, min(gap, activeWindow/2))) {
		return Over
	}
	failed := count(failures, start, d.Now)
	attempts := count(all, start, d.Now)
	if first.After(start) && last.Sub(first) >= time.Second {
		attempts = count(all, first, d.Now) // Successes before an outage do not make it smaller.
	}
	tally := flow.Tally{Requests: uint64(attempts), Failures: flow.Failures{Dropped: uint64(failed)}}
	// A user who has reproduced a fault once gets its cause too.
	if tally.Failing() || (failed > 0 && 2*failed >= attempts) {
		return Failing
	}
	return Rare
}

// count returns how many of the sorted attempts are within a period, inclusively.
func count(attempts []*attempt, from, to time.Time) int {
	index := func(t time.Time) int {
		i, _ := slices.BinarySearchFunc(attempts, t, func(a *attempt, t time.Time) int { return a.at.Compare(t) })
		return i
	}
	return max(0, index(to.Add(1))-index(from))
}

func (d *diagnosis) causeOf(f *finding) Cause {
	c := Cause{ID: f.id, Impact: f.impact, Count: len(f.failures)}
	c.Text, c.Fix = f.describe(f)
	if c.Count > 0 {
		c.First, c.Last = f.failures[0].at, f.latest().ended()
	}
	c.Since = d.startOf(c.ID)
	show := func(text string) string {
		return lb.ShowImports(text, func(name lb.Name) string { return d.imports[name] })
	}
	c.Text, c.Fix = show(c.Text), show(c.Fix)
	c.MayBeIntended = f.configured && f.live == "" && d.servesDespite(f)
	return c
}

// servesDespite reports whether other traffic has succeeded since f began.
func (d *diagnosis) servesDespite(f *finding) bool {
	affected := map[flow.Vertex]bool{}
	for _, a := range f.failures {
		affected[a.from.Vertex()] = true
	}
	return slices.ContainsFunc(d.attempts, func(a *attempt) bool {
		if a.failure != "" || !a.at.After(f.failures[0].at) || d.Now.Sub(a.at) > activeWindow {
			return false
		}
		if q := a.record.Request; q != nil {
			return q.Status < 400
		}
		// A client's connections succeed while its requests are denied.
		return a.connection != nil && !affected[a.from.Vertex()]
	})
}
