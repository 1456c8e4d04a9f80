package gossip

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
)

// detector determines liveness from memberlist events and echo replies. It has
// no clock, network or locks: events and the time are its inputs, and actions
// are its output. Tests can therefore run a whole mesh of detectors.
type detector struct {
	self   identity.NodeName
	timing Timing
	// targets holds the nodes, of any cluster, that this node has probed or
	// that others may ask about.
	targets  map[identity.NodeName]*target
	clusters map[string]*remote
	// nonce counts echoes. It starts at a random value, so that replies to a
	// previous agent are ignored.
	nonce uint64
}

// target is a monitored node.
type target struct {
	address netip.Addr
	// member is true if the node is in the cluster pool. Otherwise missing is
	// when it left.
	member  bool
	missing time.Time
	// silent is the time of the first unanswered probe or echo, not of the last
	// reply, and is zero if all were answered. echoes counts the unanswered
	// echoes since then.
	silent   time.Time
	echoes   uint32
	answered time.Time
	sent     time.Time
	nonces   [32]sentEcho
	rtt      time.Duration
	// watched is how long to monitor the node on behalf of other nodes. askers
	// holds their reply addresses.
	watched time.Time
	askers  map[string]time.Time
	told    time.Time
	// others holds other nodes' latest observations. asked is when they were
	// last requested.
	others map[identity.NodeName]report
	asked  time.Time
}

type sentEcho struct {
	nonce uint64
	at    time.Time
}

// report is an observation with its arrival time.
type report struct {
	observation
	at time.Time
}

// remote is a speaker's view of another cluster.
type remote struct {
	// life is the time of the last reply, or when monitoring began. silent is
	// as in target.
	life    time.Time
	heard   bool
	silent  time.Time
	echoes  uint32
	sent    time.Time
	members int
	missing time.Time // when members dropped to 0
	// examined is the end of the close monitoring that follows a member's
	// death.
	examined time.Time
	vote     identity.ReachState
	rtt      time.Duration
	// lost lists the nodes that ignore echoes while others in the cluster
	// reply, if the cluster has no agent left to report that.
	lost []string
}

// world is the external state that the detector receives on each tick.
type world struct {
	// nodes holds the local cluster's nodes, from etcd.
	nodes map[identity.NodeName]nodeInfo
	// live lists the members of the cluster pool, including this node.
	live []identity.NodeName
	// helpers lists other clusters' members of the mesh pool. They are asked
	// for observations if no local node is available.
	helpers []identity.NodeName
	// samples holds the nodes in other clusters to which a speaker sends
	// echoes. It is nil if this node is not a speaker.
	samples map[string]map[identity.NodeName]netip.Addr
	// cutOff are the unreachable clusters whose transit link is down. No echo can
	// reach them before it is back.
	cutOff []string
}

// nodeInfo is a node with its current verdict.
type nodeInfo struct {
	address netip.Addr
	verdict identity.LivenessState
	since   time.Time
	// private is this node's unconfirmed verdict, reached with no other node
	// available to agree. It is empty if there is none.
	private identity.LivenessState
	// draining and stopping are from the node's latest facts. stopping means
	// that its agent announced its shutdown.
	draining, stopping bool
}

// Actions of a detector.
type (
	sendEcho struct {
		to    netip.Addr
		nonce uint64
	}
	askFor struct{ of, about identity.NodeName }
	tell   struct {
		back string
		observation
	}
	// issue reports a changed verdict. If alone is true, no other node could be
	// asked, and the verdict is private to this node.
	issue struct {
		subject identity.NodeName
		state   identity.LivenessState
		reason  string
		alone   bool
	}
	// voteOn reports that a speaker's vote on a cluster has changed.
	voteOn struct {
		cluster string
		state   identity.ReachState
		lost    []string
	}
)

func newDetector(self identity.NodeName, timing Timing) *detector {
	return &detector{
		self: self, timing: timing, targets: map[identity.NodeName]*target{}, clusters: map[string]*remote{},
		nonce: rand.Uint64() >> 1,
	}
}

func (d *detector) target(name identity.NodeName, now time.Time) *target {
	t := d.targets[name]
	if t == nil {
		t = &target{missing: now, askers: map[string]time.Time{}, others: map[identity.NodeName]report{}}
		d.targets[name] = t
	}
	return t
}

// joined handles a memberlist join in the cluster pool.
func (d *detector) joined(name identity.NodeName, now time.Time) {
	t := d.target(name, now)
	t.member = true
	t.alive()
}

// gone handles a member's departure from the cluster pool. One that left
// unannounced has already been silent for the duration accused.
func (d *detector) gone(name identity.NodeName, accused time.Duration, now time.Time) {
	t := d.target(name, now)
	if t.member {
		t.silent, t.echoes = now.Add(-accused), 0
	}
	t.member, t.missing = false, now
}

// alive records a sign of life.
func (t *target) alive() { t.silent, t.echoes = time.Time{}, 0 }

// silence returns the time since the first unanswered probe, or 0 if there is
// none.
func silence(since, now time.Time) time.Duration {
	if since.IsZero() {
		return 0
	}
	return now.Sub(since)
}

// meshMembers records the number of another cluster's members in the mesh pool.
// died is true if one has just left.
func (d *detector) meshMembers(cluster string, members int, died bool, now time.Time) {
	r := d.remote(cluster, now)
	if members == 0 && r.members > 0 {
		r.missing = now
	}
	r.members = members
	if died {
		r.examined = now.Add(5 * time.Second)
	}
}

// meshAlive records that a node in another cluster has answered a probe.
func (d *detector) meshAlive(cluster string, rtt time.Duration, now time.Time) {
	d.remote(cluster, now).alive(rtt, now)
}

func (d *detector) remote(cluster string, now time.Time) *remote {
	r := d.clusters[cluster]
	if r == nil {
		r = &remote{life: now, missing: now}
		d.clusters[cluster] = r
	}
	return r
}

func (r *remote) alive(rtt time.Duration, now time.Time) {
	r.life, r.silent, r.echoes, r.heard = now, time.Time{}, 0, true
	r.rtt = smooth(r.rtt, rtt)
}

// smooth updates TCP's moving average (RFC 6298), which starts at the first
// measurement.
func smooth(old, measured time.Duration) time.Duration {
	if old == 0 || measured == 0 {
		return max(old, measured)
	}
	return old + (measured-old)/8
}

// answer records an echo reply. It ignores replies that match no sent echo.
func (d *detector) answer(from netip.Addr, nonce uint64, now time.Time) {
	for name, t := range d.targets {
		if t.address != from {
			continue
		}
		for _, s := range t.nonces {
			if s.nonce != nonce || nonce == 0 {
				continue
			}
			t.alive()
			t.answered = now
			t.rtt = smooth(t.rtt, now.Sub(s.at))
			if name.Cluster != d.self.Cluster {
				d.remote(name.Cluster, now).alive(now.Sub(s.at), now)
			}
			return
		}
	}
}

// askedAbout starts monitoring a node on behalf of another node.
func (d *detector) askedAbout(subject identity.NodeName, address netip.Addr, back string, now time.Time) {
	t := d.target(subject, now)
	if now.Sub(t.sent) > time.Second {
		t.echoes = 0 // monitoring starts now
	}
	t.address, t.watched = address, now.Add(time.Second)
	t.askers[back] = now.Add(time.Second)
}

// observed records another node's observation.
func (d *detector) observed(o observation, now time.Time) {
	t := d.target(o.Subject, now)
	if old, ok := t.others[o.From]; !ok || o.Stamp > old.Stamp {
		t.others[o.From] = report{o, now}
	}
}

// forget drops all state about a cluster, including its nodes' observations and
// requests about local nodes.
func (d *detector) forget(cluster string, now time.Time) {
	delete(d.clusters, cluster)
	dropOf(d.targets, cluster)
	for _, t := range d.targets {
		dropOf(t.others, cluster)
		maps.DeleteFunc(t.askers, func(_ string, until time.Time) bool { return now.After(until) })
	}
}

// forgetAfter is how long another cluster's node is remembered after the last
// echo to it.
const forgetAfter = time.Minute

// tick returns the actions that are due.
func (d *detector) tick(w world, now time.Time) (actions []any) {
	for _, name := range d.unwell(w) {
		actions = d.node(name, w, now, actions)
	}
	for name, t := range d.targets {
		_, own := w.nodes[name]
		if now.Before(t.watched) {
			actions = d.echo(name, t, d.timing.Urgent, now, actions)
			actions = d.report(name, t, now, actions)
		} else if !own && !t.member && now.Sub(t.sent) > forgetAfter {
			delete(d.targets, name)
		}
	}
	for _, cluster := range slices.Sorted(maps.Keys(w.samples)) {
		actions = d.cluster(cluster, w, now, actions)
	}
	return actions
}

func compareNames(a, b identity.NodeName) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Node, b.Node))
}

// unwell returns, sorted, the nodes that are not members or not considered
// alive.
func (d *detector) unwell(w world) (names []identity.NodeName) {
	for name, info := range w.nodes {
		t := d.targets[name]
		if name != d.self && (t == nil || !t.member || info.verdict != identity.NodeAlive || info.private != "") {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, compareNames)
	return names
}

// busy reports whether any node or cluster needs close monitoring.
func (d *detector) busy(w world, now time.Time) bool {
	for _, t := range d.targets {
		if now.Before(t.watched) {
			return true
		}
	}
	for cluster := range w.samples {
		if r := d.clusters[cluster]; r != nil && (r.examine(now) || r.stale(len(w.samples), now, d.timing)) {
			return true
		}
	}
	return len(d.unwell(w)) > 0
}

// examine reports whether memberlist's probes are insufficient to determine the
// cluster's state.
func (r *remote) examine(now time.Time) bool {
	return r.members == 0 || now.Before(r.examined) || r.vote == identity.Unreachable ||
		r.vote == identity.ReachControlPlaneDown
}

// stale reports whether no member of the cluster has recently answered this
// node directly. memberlist may find them alive through indirect probes, which
// prove nothing about this node's own path. With many clusters, each is probed
// less often, so the threshold grows to keep speakers from sending echoes
// constantly.
func (r *remote) stale(clusters int, now time.Time, timing Timing) bool {
	return now.Sub(r.life) > timing.ClusterStale*time.Duration(max(clusters, staleClusters))/staleClusters
}

// staleClusters is the number of peers above which Timing.ClusterStale is
// scaled up.
const staleClusters = 64

// node evaluates one node of the local cluster, if this node is one of its
// watchers.
func (d *detector) node(name identity.NodeName, w world, now time.Time, actions []any) []any {
	info, t := w.nodes[name], d.target(name, now)
	t.address = info.address
	if !slices.Contains(watchersOf(name, w.live), d.self) {
		if t.member && info.private != "" { // no watcher knows this private verdict, so none would correct it
			actions = append(actions, issue{subject: name, state: info.verdict, alone: true})
		}
		return actions
	}
	if t.member {
		return append(actions, issue{subject: name, state: identity.NodeAlive})
	}
	actions = d.echo(name, t, d.pace(info.verdict, t), now, actions)
	others, available := d.askOthers(name, t, w, now, &actions)
	in := info.verdict
	switch {
	case info.private != "" && available == 0:
		in = info.private
	case info.private != "":
		// Others can be asked now, so drop the private verdict.
		actions = append(actions, issue{subject: name, state: in, alone: true})
	}
	state, reason := judge(findings{
		Missing: now.Sub(t.missing), Announced: info.stopping, Draining: info.draining,
		Silence: silence(t.silent, now), Echoes: t.echoes, Answers: t.answers(d.timing, now),
		Others: others, Available: available, Now: in, For: now.Sub(info.since),
	}, d.timing)
	if state != in {
		actions = append(actions, issue{subject: name, state: state, reason: reason, alone: available == 0})
	}
	return actions
}

// answers reports whether the target replies to echoes.
func (t *target) answers(timing Timing, now time.Time) bool {
	return !t.answered.IsZero() && t.echoes < timing.Echoes && now.Sub(t.answered) < timing.Silence
}

// pace returns the interval between echoes to a node of the local cluster.
func (d *detector) pace(verdict identity.LivenessState, t *target) time.Duration {
	switch {
	case verdict == identity.NodeSuspect, verdict == identity.NodeDead, verdict == identity.NodeLeft:
		return d.timing.Slow
	case verdict == identity.NodeAgentDown && t.echoes < 2:
		return d.timing.Calm
	}
	return d.timing.Urgent
}

// echo sends an echo if one is due.
func (d *detector) echo(name identity.NodeName, t *target, pace time.Duration, now time.Time, actions []any) []any {
	if now.Sub(t.sent) < pace || !t.address.IsValid() {
		return actions
	}
	d.nonce++
	t.nonces[d.nonce%uint64(len(t.nonces))] = sentEcho{d.nonce, now}
	t.sent = now
	t.count(now)
	if name.Cluster != d.self.Cluster {
		r := d.remote(name.Cluster, now)
		if r.echoes++; r.silent.IsZero() {
			r.silent = now
		}
	}
	return append(actions, sendEcho{t.address, d.nonce})
}

// count records an unanswered echo.
func (t *target) count(now time.Time) {
	if t.echoes++; t.silent.IsZero() {
		t.silent = now
	}
}

// askOthers asks other nodes to probe the target while a verdict is possible,
// and returns their recent observations.
func (d *detector) askOthers(
	name identity.NodeName, t *target, w world, now time.Time, actions *[]any,
) (fresh []otherFinding, available int) {
	candidates := slices.DeleteFunc(slices.Clone(w.live), func(n identity.NodeName) bool {
		return n == d.self || n == name
	})
	if len(candidates) == 0 {
		candidates = w.helpers
	}
	asked := watchersOf(name, candidates)
	verdict := w.nodes[name].verdict
	open := verdict != identity.NodeDead && verdict != identity.NodeLeft
	if open && t.echoes > 1 && now.Sub(t.asked) >= d.pace(verdict, t) {
		t.asked = now
		for _, other := range asked {
			*actions = append(*actions, askFor{other, name})
		}
	}
	for from, r := range t.others {
		switch {
		case now.Sub(r.at) > d.timing.Fresh:
			delete(t.others, from)
		case slices.Contains(candidates, from):
			fresh = append(fresh, otherFinding{Answers: r.Answered, Echoes: r.Probes})
		}
	}
	return fresh, len(asked)
}

// report sends this node's observation to the nodes that asked for it.
func (d *detector) report(name identity.NodeName, t *target, now time.Time, actions []any) []any {
	if now.Sub(t.told) < d.timing.Urgent {
		return actions
	}
	t.told = now
	for back, until := range t.askers {
		if now.After(until) {
			delete(t.askers, back)
			continue
		}
		actions = append(actions, tell{back, observation{
			From: d.self, Subject: name, Answered: t.answers(d.timing, now), Probes: t.echoes, Stamp: now.UnixNano(),
		}})
	}
	return actions
}

// soonBack is how long a cluster without members in the mesh pool gets echoes
// at the urgent interval, so that it returns to service as soon as it recovers.
const soonBack = time.Minute

// cluster evaluates another cluster, on a speaker. While all its members are
// healthy, memberlist's probes suffice.
func (d *detector) cluster(name string, w world, now time.Time, actions []any) []any {
	r, samples := d.remote(name, now), w.samples[name]
	examine, stale := r.examine(now), r.stale(len(w.samples), now, d.timing)
	pace := d.timing.Slow / 2
	if (now.Before(r.examined) || r.members == 0 && now.Sub(r.missing) < soonBack) && !slices.Contains(w.cutOff, name) {
		pace = d.timing.Urgent
	}
	if (examine || stale) && now.Sub(r.sent) >= pace {
		r.sent = now
		asked := slices.SortedFunc(maps.Keys(samples), compareNames)
		if !examine && r.echoes == 0 && len(asked) > 0 {
			asked = asked[rand.IntN(len(asked)):][:1] // memberlist has probably just not probed it yet
		}
		for _, node := range asked {
			t := d.target(node, now)
			t.address = samples[node]
			actions = d.echo(node, t, 0, now, actions)
		}
	}
	if len(samples) == 0 {
		return actions // it has no known node that could be in service
	}
	state := judgeCluster(reachability{
		Members: r.members, Missing: now.Sub(r.missing), Silence: silence(r.silent, now), Echoes: r.echoes,
		Heard: r.heard, Now: r.vote,
	}, d.timing)
	if !examine && !stale && r.members > 0 && r.heard {
		state = identity.Reachable
	}
	lost := d.lostIn(samples, state, now)
	if state != "" && (state != r.vote || !slices.Equal(lost, r.lost)) {
		r.vote, r.lost = state, lost
		actions = append(actions, voteOn{name, state, lost})
	}
	return actions
}

// lostIn returns the unresponsive nodes of a cluster without running agents.
// Only its peers can detect them.
func (d *detector) lostIn(
	samples map[identity.NodeName]netip.Addr, state identity.ReachState, now time.Time,
) (lost []string) {
	if state != identity.ReachControlPlaneDown {
		return nil
	}
	for name := range samples {
		if t := d.targets[name]; t != nil && silence(t.silent, now) >= d.timing.ClusterSilence &&
			t.echoes >= d.timing.Echoes {
			lost = append(lost, name.Node)
		}
	}
	slices.Sort(lost)
	return lost
}

// suspicion describes why a node is under suspicion, for status output.
func (d *detector) suspicion(name identity.NodeName, now time.Time) string {
	t := d.targets[name]
	if t == nil || t.member || name.Cluster != d.self.Cluster || t.sent.Before(now.Add(-2*d.timing.Slow)) {
		return ""
	}
	if t.answers(d.timing, now) {
		return fmt.Sprintf("not in the pool for %.1f s; its datapath responds", now.Sub(t.missing).Seconds())
	}
	return fmt.Sprintf("not in the pool for %.1f s; no reply to this node's last %d probes",
		now.Sub(t.missing).Seconds(), t.echoes)
}
