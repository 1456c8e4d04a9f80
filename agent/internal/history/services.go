package history

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
)

// forgetAfter is how long a cluster counts as lost to a Service once it has no pods for it,
// not even unready ones. It has then been scaled to zero on purpose.
const forgetAfter = time.Hour

// supply is what one cluster offers to a Service.
type supply struct {
	lb.Candidate
	// why is the reason that it has no ready backend: an api.Lost constant, or "" if it has
	// one or its nodes are still joining.
	why string
	// evident means that it has backends or pods, so that it would serve but for a fault.
	evident bool
	// lastResort means that it has backends on drained nodes, which serve if no others do.
	lastResort bool
}

// serviceFacts is a global Service as this node's clients have it.
type serviceFacts struct {
	preference lb.Preference
	// supplies has the clusters that may serve it, sorted by name.
	supplies []supply
	// to lists the clusters that get new connections, and reason says why.
	to     []string
	reason string
	// byProxy means that the proxy avoids a cluster whose pods are ready.
	byProxy bool
	// doubted lists those in use that it did avoid, and that nothing has been heard of since.
	doubted []string
}

// isGlobal reports whether this cluster's clients of a Service may be served by other clusters.
// It leaves out those of a connectivity test, which go down whenever it cleans up.
func (r *Recorder) isGlobal(read statedb.ReadTxn, name lb.Name) bool {
	t := r.cfg.Tables
	own, _, declared := t.Services.Get(read, t.Services.ByKey(r.cfg.Self.Cluster+"/"+name.String()))
	return declared && own.Object.Global && !own.Object.InternalLocal && len(own.Object.Ports) > 0 &&
		!api.IsTestNamespace(name.Namespace)
}

func (r *Recorder) observeService(read statedb.ReadTxn, name lb.Name, now time.Time) {
	k := key{Service: name.String()}
	if !r.isGlobal(read, name) {
		r.tracker.forget(k)
		delete(r.findings, name)
		delete(r.told, k.Service)
		return
	}

	var previous condition
	if s := r.tracker.subjects[k]; s != nil {
		previous = s.Current
	}
	view := r.cfg.View(read, name)
	facts := r.factsOf(read, name, view, previous)
	next := condition{Event: serviceCondition(facts, previous, now)}
	if r.awaitsEvidence(read, name, next) {
		r.deferred[name] = struct{}{}
		return
	}
	r.addDoubt(name, &next, previous, facts.doubted)
	if next.Kind == "" {
		r.tracker.forget(k)
		return
	}

	next.Cluster, next.Service, next.Import = r.cfg.Self.Cluster, k.Service, lb.ImportName(view.Declared)
	r.tracker.observeCondition(k, next, now)
}

// awaitsEvidence reports whether a new agent has yet to learn if a saved trouble lasts. Until
// its proxy has reported, and gossip has a verdict, the tables show every cluster as well. The
// agent waits for up to 30 s.
func (r *Recorder) awaitsEvidence(read statedb.ReadTxn, name lb.Name, next condition) bool {
	s := r.tracker.subjects[key{Service: name.String()}]
	if s == nil || !s.inherited {
		return false
	}
	if next.ByProxy {
		return r.findings[name].inherited()
	}

	return time.Since(r.started) < maxAge && slices.ContainsFunc(s.Current.Lost, func(l api.LostCluster) bool {
		return (l.Why == api.LostUnreachable || l.Why == api.LostNodes) && !r.hasVerdict(read, name, l.Cluster)
	})
}

// hasVerdict reports whether gossip has judged a cluster, and the nodes of its backends.
func (r *Recorder) hasVerdict(read statedb.ReadTxn, name lb.Name, cluster string) bool {
	t := r.cfg.Tables
	reach, _, ok := t.Reaches.Get(read, t.Reaches.ByKey(cluster))
	switch {
	case !ok || reach.Object.State == identity.ReachUnknown:
		return false
	case reach.Object.State == identity.Unreachable:
		return true
	}

	for target := range t.EachTargetOf(read, name) {
		if target.Cluster != cluster || target.Node == "" {
			continue
		}
		node := identity.NodeName{Cluster: cluster, Node: target.Node}
		if _, _, ok := t.Liveness.Get(read, t.Liveness.ByKey(node.String())); !ok {
			return false
		}
	}
	return true
}

// addDoubt marks the condition that an outdated finding leaves behind. The doubt lasts until
// the proxy has news, or the tables do.
func (r *Recorder) addDoubt(name lb.Name, next *condition, previous condition, doubted []string) {
	f := r.findings[name]
	if f == nil || !f.outdated {
		return
	}

	continues := len(previous.Doubted) > 0 && previous.sameEvent(next.Event)
	if len(doubted) == 0 || !(previous.ByProxy || continues) {
		delete(r.findings, name)
		return
	}

	next.Doubted = doubted
	next.Late = f.witnessed.IsZero() // The last requests were before this agent's time.
	if !next.Late {
		next.At = slices.MaxFunc([]time.Time{f.witnessed, previous.At}, time.Time.Compare)
	}
}

// serviceCondition compares where a Service's traffic goes with where it would go without
// faults. A cluster that has never had backends is not missed, whatever the preference says:
// "affinity: local" is common in clusters that only have clients. A new node thus does not
// miss a cluster whose backends were already gone.
//
// The Kind is empty for a Service that has no backends and misses none. A Service with several
// ports is judged by the first that has backends, but a proxy's findings count for any port.
func serviceCondition(f serviceFacts, previous condition, now time.Time) api.Event {
	remembered := func(cluster string) bool {
		wasLost := slices.ContainsFunc(previous.Lost, func(l api.LostCluster) bool { return l.Cluster == cluster })
		return slices.Contains(previous.To, cluster) || (wasLost && now.Sub(previous.At) < forgetAfter)
	}

	// Each cluster is tried alone, so that a standby is missed while both it and the
	// primary are lost, but not while the primary serves.
	e := api.Event{To: f.to, ByProxy: f.byProxy}
	for i, s := range f.supplies {
		if s.why != "" && (s.evident || remembered(s.Cluster)) && f.wouldUse(i) {
			e.Lost = append(e.Lost, api.LostCluster{Cluster: s.Cluster, Why: s.why})
		}
	}

	failed := slices.ContainsFunc(e.Lost, func(l api.LostCluster) bool { return l.Why != api.LostDrained })
	switch {
	case len(e.To) == 0 && len(e.Lost) > 0:
		e.Kind = api.EventServiceDown
	case len(e.To) == 0:
		return api.Event{}
	case failed:
		e.Kind = api.EventFailover
	case len(e.Lost) > 0:
		e.Kind = api.EventMoved
	default:
		e.Kind = api.EventMoved
		e.Reason = f.reason
	}
	return e
}

// wouldUse reports whether a cluster would get traffic if it had a ready backend.
func (f serviceFacts) wouldUse(index int) bool {
	candidates := make([]lb.Candidate, len(f.supplies))
	for i, s := range f.supplies {
		candidates[i] = lb.Candidate{Cluster: s.Cluster, Local: s.Local, Ready: s.Ready, Total: s.Total}
	}
	candidates[index].Ready = 1
	candidates[index].Total = 1
	return lb.Decide(f.preference, candidates).Clusters[index].Share > 0
}

// factsOf reads a Service's targets.
func (r *Recorder) factsOf(read statedb.ReadTxn, name lb.Name, view lb.ServiceView, previous condition) serviceFacts {
	byCluster := map[string]*supply{}
	for _, d := range view.Declared {
		if d.Cluster != view.Self && !(d.Global && d.Shared) {
			continue
		}
		// Unready pods prolong a loss, but are none by themselves: a new Service starts with
		// them, and a standby may be unready by design.
		wasLost := slices.ContainsFunc(previous.Lost, func(l api.LostCluster) bool { return l.Cluster == d.Cluster })
		s := &supply{
			Cluster: d.Cluster, Local: d.Cluster == view.Self,
			why: api.LostNotReady, evident: d.Unready > 0 && wasLost,
		}

		// Maintenance may stop the pods of a drained cluster, or its nodes.
		if r.cfg.Tables.Drained(read, d.Cluster) {
			s.why = api.LostDrained
			s.evident = wasLost
		}
		byCluster[d.Cluster] = s
	}

	frontend := r.mainFrontend(read, name)
	for cluster, s := range byCluster {
		if excludes(frontend, view.Of(cluster)) {
			delete(byCluster, s.Cluster)
		}
	}
	r.countTargets(read, name, frontend.ServicePort, byCluster)

	f := serviceFacts{preference: view.Preference()}
	for _, cluster := range slices.Sorted(maps.Keys(byCluster)) {
		f.supplies = append(f.supplies, *byCluster[cluster])
	}
	f.decide(frontend.Split)
	f.applyFinding(r.findings[name])
	return f
}

// excludes reports whether configuration keeps a cluster's backends from a frontend.
func excludes(f lb.Frontend, declared *lb.Service) bool {
	return f.Excluded.Has(declared.ClusterID) || slices.Contains(strings.Split(f.Withheld, ","), declared.Cluster)
}

// mainFrontend returns the frontend that stands for a Service, as in its summary: the first
// one for pods that has backends. A headless Service has none, and gets a port of its targets.
func (r *Recorder) mainFrontend(read statedb.ReadTxn, name lb.Name) (main lb.Frontend) {
	var ports []lb.PortKey
	for t := range r.cfg.Tables.EachTargetOf(read, name) {
		if !slices.Contains(ports, t.Port) {
			ports = append(ports, t.Port)
		}
	}

	for _, row := range r.cfg.Tables.FrontendsOf(read, name) {
		if f := row.Object; f.Outside || f.Redirect || f.ServicePort.NodeLocal {
			continue
		}
		main = row.Object
		if slices.Contains(ports, main.ServicePort) {
			return main
		}
	}
	if len(ports) > 0 {
		main.ServicePort = ports[0]
	}
	return main
}

// countTargets counts a port's targets by cluster, and finds why a cluster has no usable one.
func (r *Recorder) countTargets(read statedb.ReadTxn, name lb.Name, port lb.PortKey, byCluster map[string]*supply) {
	port.Near = lb.Anywhere // A preference for near backends is no failover.
	for t := range r.cfg.Tables.EachTargetOf(read, name) {
		s := byCluster[t.Cluster]
		if s == nil || t.Port != port {
			continue
		}

		s.Count(&t, !t.Quarantined, 1)
		switch {
		case s.Ready > 0:
			s.why = ""
		case t.Drained:
			s.why = api.LostDrained
			s.evident = true
		case t.NodeDown && (!s.evident || s.why == api.LostNotReady || s.why == api.LostDrained):
			s.why = r.whyDown(read, identity.NodeName{Cluster: t.Cluster, Node: t.Node})
			s.evident = s.why != ""
			s.lastResort = s.why == api.LostDrained
		}
	}
}

// whyDown returns why a node's backends are out of service, or "" if it is only joining.
func (r *Recorder) whyDown(read statedb.ReadTxn, node identity.NodeName) string {
	if r.lostPeers[node.Cluster] {
		return api.LostUnreachable
	}

	t := r.cfg.Tables
	row, _, ok := t.Liveness.Get(read, t.Liveness.ByKey(node.String()))
	switch {
	case !ok || !row.Object.Quarantined:
		return ""
	case row.Object.Draining:
		return api.LostDrained
	}
	return api.LostNodes
}

// decide sets the clusters that get new connections. It leaves out the unreachable ones that
// the datapath tries for want of any other.
func (f *serviceFacts) decide(split *lb.Split) {
	candidates := make([]lb.Candidate, len(f.supplies))
	for i, s := range f.supplies {
		candidates[i] = s.Candidate
	}

	// A split that follows the numbers of backends also has the unready pods and the ramps.
	preference := f.preference
	reason := ""
	if split != nil && split.Reason != "" {
		preference = split.Preference(lb.AffinityNone)
		reason = split.Reason
	}

	d := lb.Decide(preference, candidates)
	for _, c := range d.Clusters {
		if c.Share > 0 {
			f.to = append(f.to, c.Cluster)
		}
	}
	f.reason = cmp.Or(reason, d.Reason())

	if len(f.to) > 0 {
		return
	}
	for i := range f.supplies {
		if s := &f.supplies[i]; s.lastResort {
			f.to = append(f.to, s.Cluster)
			f.reason = "only drained nodes have backends"
			s.why = ""
		}
	}
}
