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
	clusters map[string]*remoteCluster
	// nonce counts echoes. It starts at a random value, so that replies to a
	// previous agent are ignored.
	nonce uint64
}

// target is a monitored node.
type target struct {
	address netip.Addr
	// member is true if the node is in the cluster pool. Otherwise missingSince is
	// when it left.
	member       bool
	missingSince time.Time
	// silentSince is the time of the first unanswered probe or echo, not of the last
	// reply, and is zero if all were answered. echoes counts the unanswered
	// echoes since then.
	silentSince time.Time
	echoes      uint32
	lastReply   time.Time
	lastSent    time.Time
	// nonces holds the latest of the sent echoes, enough for 2.5 s of them.
	nonces [32]sentEcho
	sent   uint32
	rtt    time.Duration
	// probeUntil is when monitoring on behalf of other nodes ends. requesters
	// holds their reply addresses.
	probeUntil   time.Time
	requesters   map[string]time.Time
	lastReported time.Time
	// observations holds other nodes' latest observations. lastRequested is
	// when they were last requested.
	observations  map[identity.NodeName]receivedObservation
	lastRequested time.Time
}

type sentEcho struct {
	nonce uint64
	at    time.Time
}

// receivedObservation is an observation with its arrival time.
type receivedObservation struct {
	observation
	at time.Time
}

// remoteCluster is a speaker's view of another cluster.
type remoteCluster struct {
	// lastReply is the time of the last reply, or when monitoring began.
	// silentSince is as in target.
	lastReply    time.Time
	heard        bool
	silentSince  time.Time
	echoes       uint32
	lastSent     time.Time
	members      int
	missingSince time.Time // when members dropped to 0
	// probeUntil is the end of the close monitoring that follows a member's
	// death.
	probeUntil time.Time
	vote       identity.ReachState
	rtt        rttFilter
	// unresponsive lists the nodes that ignore echoes while others in the cluster
	// reply, if the cluster has no agent left to report that.
	unresponsive []string
}

// detectorInput is the external state that the detector receives on each tick.
type detectorInput struct {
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
	// linkDown are the unreachable clusters whose transit link is down. No echo can
	// reach them before it is back.
	linkDown []string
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
	sendRequest     struct{ to, subject identity.NodeName }
	sendObservation struct {
		replyTo string
		observation
	}
	// issueVerdict reports a changed verdict. If private is true, no other node
	// could be asked, and the verdict is private to this node.
	issueVerdict struct {
		subject identity.NodeName
		state   identity.LivenessState
		reason  string
		private bool
	}
	// castVote reports that a speaker's vote on a cluster has changed.
	castVote struct {
		cluster      string
		state        identity.ReachState
		unresponsive []string
	}
)

func newDetector(self identity.NodeName, timing Timing) *detector {
	return &detector{
		self: self, timing: timing, targets: map[identity.NodeName]*target{}, clusters: map[string]*remoteCluster{},
		nonce: rand.Uint64() >> 1,
	}
}

func (d *detector) target(name identity.NodeName, now time.Time) *target {
	t := d.targets[name]
	if t == nil {
		t = &target{
			missingSince: now, requesters: map[string]time.Time{},
			observations: map[identity.NodeName]receivedObservation{},
		}
		d.targets[name] = t
	}
	return t
}

// joined handles a memberlist join in the cluster pool.
func (d *detector) joined(name identity.NodeName, now time.Time) {
	t := d.target(name, now)
	t.member = true
	t.markAlive()
}

// left handles a member's departure from the cluster pool. One that left
// unannounced has already been silent for the duration accused.
func (d *detector) left(name identity.NodeName, accused time.Duration, now time.Time) {
	t := d.target(name, now)
	if t.member {
		t.silentSince = now.Add(-accused)
		t.echoes = 0
	}
	t.member = false
	t.missingSince = now
}

// markAlive records a sign of life.
func (t *target) markAlive() {
	t.silentSince = time.Time{}
	t.echoes = 0
}

// silenceSince returns the time since the first unanswered probe, or 0 if there is
// none.
func silenceSince(since, now time.Time) time.Duration {
	if since.IsZero() {
		return 0
	}
	return now.Sub(since)
}

// meshMembers records the number of another cluster's members in the mesh pool.
// died is true if one has just left.
func (d *detector) meshMembers(cluster string, members int, died bool, now time.Time) {
	r := d.cluster(cluster, now)
	if members == 0 && r.members > 0 {
		r.missingSince = now
	}
	r.members = members
	if died {
		r.probeUntil = now.Add(5 * time.Second)
	}
}

// meshAlive records that a node in another cluster has answered a probe.
func (d *detector) meshAlive(cluster string, rtt time.Duration, now time.Time) {
	d.cluster(cluster, now).markAlive(rtt, now)
}

func (d *detector) cluster(cluster string, now time.Time) *remoteCluster {
	r := d.clusters[cluster]
	if r == nil {
		r = &remoteCluster{lastReply: now, missingSince: now}
		d.clusters[cluster] = r
	}
	return r
}

func (r *remoteCluster) markAlive(rtt time.Duration, now time.Time) {
	r.lastReply = now
	r.silentSince = time.Time{}
	r.echoes = 0
	r.heard = true
	r.rtt.add(rtt, now)
}

// echoReplied records an echo reply. It ignores replies that match no sent echo.
func (d *detector) echoReplied(from netip.Addr, nonce uint64, now time.Time) {
	for name, t := range d.targets {
		if t.address != from {
			continue
		}
		for _, s := range t.nonces {
			if s.nonce != nonce || nonce == 0 {
				continue
			}
			t.markAlive()
			t.lastReply = now
			t.rtt = smooth(t.rtt, now.Sub(s.at))
			if name.Cluster != d.self.Cluster {
				d.cluster(name.Cluster, now).markAlive(now.Sub(s.at), now)
			}
			return
		}
	}
}

// probeRequested starts monitoring a node on behalf of another node.
func (d *detector) probeRequested(subject identity.NodeName, address netip.Addr, replyTo string, now time.Time) {
	t := d.target(subject, now)
	if now.Sub(t.lastSent) > time.Second {
		t.echoes = 0 // monitoring starts now
	}
	t.address, t.probeUntil = address, now.Add(time.Second)
	t.requesters[replyTo] = now.Add(time.Second)
}

// observed records another node's observation.
func (d *detector) observed(o observation, now time.Time) {
	t := d.target(o.Subject, now)
	if old, ok := t.observations[o.From]; !ok || o.Stamp > old.Stamp {
		t.observations[o.From] = receivedObservation{o, now}
	}
}

// forget drops all state about a cluster, including its nodes' observations and
// requests about local nodes.
func (d *detector) forget(cluster string, now time.Time) {
	delete(d.clusters, cluster)
	deleteCluster(d.targets, cluster)
	for _, t := range d.targets {
		deleteCluster(t.observations, cluster)
		maps.DeleteFunc(t.requesters, func(_ string, until time.Time) bool { return now.After(until) })
	}
}

// targetTTL is how long another cluster's node is remembered after the last
// echo to it.
const targetTTL = time.Minute

// tick returns the actions that are due.
func (d *detector) tick(w detectorInput, now time.Time) (actions []any) {
	for _, name := range d.unhealthy(w) {
		actions = d.evaluateNode(name, w, now, actions)
	}
	for name, t := range d.targets {
		_, own := w.nodes[name]
		if now.Before(t.probeUntil) {
			actions = d.sendEchoIfDue(name, t, d.timing.Urgent, now, actions)
			actions = d.sendObservations(name, t, now, actions)
		} else if !own && !t.member && now.Sub(t.lastSent) > targetTTL {
			delete(d.targets, name)
		}
	}
	for _, cluster := range slices.Sorted(maps.Keys(w.samples)) {
		actions = d.evaluateCluster(cluster, w, now, actions)
	}
	return actions
}

func compareNames(a, b identity.NodeName) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Node, b.Node))
}

// unhealthy returns, sorted, the nodes that are not members or not considered
// alive.
func (d *detector) unhealthy(w detectorInput) (names []identity.NodeName) {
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
func (d *detector) busy(w detectorInput, now time.Time) bool {
	for _, t := range d.targets {
		if now.Before(t.probeUntil) {
			return true
		}
	}
	for cluster := range w.samples {
		// The first echo to a stale cluster is routine, and nearly always answered.
		if r := d.clusters[cluster]; r != nil && (r.needsEchoes(now) || r.echoes > 1) {
			return true
		}
	}
	return len(d.unhealthy(w)) > 0
}

// needsEchoes reports whether memberlist's probes are insufficient to determine the
// cluster's state.
func (r *remoteCluster) needsEchoes(now time.Time) bool {
	return r.members == 0 || now.Before(r.probeUntil) || r.vote == identity.Unreachable ||
		r.vote == identity.ReachControlPlaneDown
}

// joining reports whether it is too early to expect members in the mesh pool.
func (r *remoteCluster) joining(now time.Time) bool {
	return r.members == 0 && now.Sub(r.missingSince) < maintenanceInterval+joinRTTs*r.rtt.allowance()
}

// stale reports whether no member of the cluster has recently answered this
// node directly. memberlist may find them alive through indirect probes, which
// prove nothing about this node's own path.
func (r *remoteCluster) stale(clusters int, now time.Time, timing Timing) bool {
	return now.Sub(r.lastReply) > timing.StaleAfter(clusters)
}

// evaluateNode evaluates one node of the local cluster, if this node is one of its
// watchers.
func (d *detector) evaluateNode(name identity.NodeName, w detectorInput, now time.Time, actions []any) []any {
	info := w.nodes[name]
	t := d.target(name, now)
	t.address = info.address
	if !slices.Contains(watchersOf(name, w.live), d.self) {
		if t.member && info.private != "" { // no watcher knows this private verdict, so none would correct it
			actions = append(actions, issueVerdict{subject: name, state: info.verdict, private: true})
		}
		return actions
	}
	if t.member {
		return append(actions, issueVerdict{subject: name, state: identity.NodeAlive})
	}
	actions = d.sendEchoIfDue(name, t, d.echoInterval(info.verdict, t), now, actions)
	others, available := d.requestObservations(name, t, w, now, &actions)
	in := info.verdict
	switch {
	case info.private != "" && available == 0:
		in = info.private
	case info.private != "":
		// Others can be asked now, so drop the private verdict.
		actions = append(actions, issueVerdict{subject: name, state: in, private: true})
	}
	state, reason := decideNode(evidence{
		Missing: now.Sub(t.missingSince), Announced: info.stopping, Draining: info.draining,
		Silence: silenceSince(t.silentSince, now), Echoes: t.echoes, Answers: t.responds(d.timing, now),
		Others: others, Available: available, Now: in, For: now.Sub(info.since),
	}, d.timing)
	if state != in {
		actions = append(actions, issueVerdict{subject: name, state: state, reason: reason, private: available == 0})
	}
	return actions
}

// responds reports whether the target replies to echoes.
func (t *target) responds(timing Timing, now time.Time) bool {
	return !t.lastReply.IsZero() && t.echoes < timing.Echoes && now.Sub(t.lastReply) < timing.Silence
}

// echoInterval returns the interval between echoes to a node of the local cluster.
func (d *detector) echoInterval(verdict identity.LivenessState, t *target) time.Duration {
	switch {
	case verdict == identity.NodeSuspect, verdict == identity.NodeDead, verdict == identity.NodeLeft:
		return d.timing.Slow
	case verdict == identity.NodeAgentDown && t.echoes < 2:
		return d.timing.Calm
	}
	return d.timing.Urgent
}

// sendEchoIfDue sends an echo if one is due.
func (d *detector) sendEchoIfDue(
	name identity.NodeName, t *target, interval time.Duration, now time.Time, actions []any,
) []any {
	if now.Sub(t.lastSent) < interval || !t.address.IsValid() {
		return actions
	}
	d.nonce++
	t.nonces[t.sent%uint32(len(t.nonces))] = sentEcho{d.nonce, now}
	t.sent++
	t.lastSent = now
	t.countEcho(now)
	if name.Cluster != d.self.Cluster {
		r := d.cluster(name.Cluster, now)
		r.echoes++
		if r.silentSince.IsZero() {
			r.silentSince = now
		}
	}
	return append(actions, sendEcho{t.address, d.nonce})
}

// countEcho records an unanswered echo.
func (t *target) countEcho(now time.Time) {
	t.echoes++
	if t.silentSince.IsZero() {
		t.silentSince = now
	}
}

// requestObservations asks other nodes to probe the target while a verdict is
// possible, and returns their recent observations.
func (d *detector) requestObservations(
	name identity.NodeName, t *target, w detectorInput, now time.Time, actions *[]any,
) (fresh []remoteEvidence, available int) {
	candidates := slices.DeleteFunc(slices.Clone(w.live), func(n identity.NodeName) bool {
		return n == d.self || n == name
	})
	if len(candidates) == 0 {
		candidates = w.helpers
	}
	asked := d.observersOf(name, candidates)
	verdict := w.nodes[name].verdict
	open := verdict != identity.NodeDead && verdict != identity.NodeLeft
	if open && t.echoes > 1 && now.Sub(t.lastRequested) >= d.echoInterval(verdict, t) {
		t.lastRequested = now
		for _, other := range asked {
			*actions = append(*actions, sendRequest{other, name})
		}
	}
	for from, r := range t.observations {
		switch {
		case now.Sub(r.at) > d.timing.Fresh:
			delete(t.observations, from)
		case slices.Contains(candidates, from):
			fresh = append(fresh, remoteEvidence{Answers: r.Answered, Echoes: d.lostEchoes(r.observation)})
		}
	}
	return fresh, len(asked)
}

// rttTo returns the RTT that timeouts allow for a cluster. It is 0 for the local
// one, and assumedRTT if unknown.
func (d *detector) rttTo(cluster string) time.Duration {
	if cluster == d.self.Cluster {
		return 0
	}
	if r := d.clusters[cluster]; r != nil && r.rtt.value > 0 {
		return r.rtt.allowance()
	}
	return assumedRTT
}

// assumedRTT is the RTT to a cluster until it has been measured.
const assumedRTT = time.Second

// observersOf chooses the nodes to ask about a subject. One confirmation suffices,
// so it includes a near one.
func (d *detector) observersOf(subject identity.NodeName, candidates []identity.NodeName) []identity.NodeName {
	asked := watchersOf(subject, candidates)
	if len(asked) == 0 || asked[0].Cluster == d.self.Cluster {
		return asked
	}
	nearest := slices.MinFunc(candidates, func(a, b identity.NodeName) int {
		return cmp.Or(cmp.Compare(d.rttTo(a.Cluster), d.rttTo(b.Cluster)), compareNames(a, b))
	})
	if !slices.ContainsFunc(asked, func(n identity.NodeName) bool { return n.Cluster == nearest.Cluster }) {
		asked[len(asked)-1] = nearest
	}
	return asked
}

// lostEchoes returns an observer's unanswered echoes without those whose replies
// cannot have returned yet. An observer sends a node at most one echo per Urgent.
func (d *detector) lostEchoes(o observation) uint32 {
	// The estimate treats up to a quarter more as jitter.
	slowest := d.rttTo(o.From.Cluster) * 5 / 4
	return o.Probes - min(o.Probes, uint32(slowest/d.timing.Urgent))
}

// sendObservations sends this node's observation to the nodes that asked for it.
func (d *detector) sendObservations(name identity.NodeName, t *target, now time.Time, actions []any) []any {
	if now.Sub(t.lastReported) < d.timing.Urgent {
		return actions
	}
	t.lastReported = now
	for replyTo, until := range t.requesters {
		if now.After(until) {
			delete(t.requesters, replyTo)
			continue
		}
		actions = append(actions, sendObservation{replyTo, observation{
			From: d.self, Subject: name, Answered: t.responds(d.timing, now), Probes: t.echoes, Stamp: now.UnixNano(),
		}})
	}
	return actions
}

// fastRecoveryTime is how long a cluster without members in the mesh pool gets
// echoes at the urgent interval, so that it returns to service as soon as it
// recovers.
const fastRecoveryTime = time.Minute

// evaluateCluster evaluates another cluster, on a speaker. While all its members are
// healthy, memberlist's probes suffice.
func (d *detector) evaluateCluster(name string, w detectorInput, now time.Time, actions []any) []any {
	r := d.cluster(name, now)
	samples := w.samples[name]
	needed := r.needsEchoes(now)
	stale := r.stale(len(w.samples), now, d.timing)
	interval := d.timing.Slow / 2
	if (now.Before(r.probeUntil) || (r.members == 0 && now.Sub(r.missingSince) < fastRecoveryTime)) &&
		!slices.Contains(w.linkDown, name) {
		interval = d.timing.Urgent
	}
	if (needed || stale) && now.Sub(r.lastSent) >= interval {
		r.lastSent = now
		asked := slices.SortedFunc(maps.Keys(samples), compareNames)
		if !needed && r.echoes == 0 && len(asked) > 0 {
			asked = asked[rand.IntN(len(asked)):][:1] // memberlist has probably just not probed it yet
		}
		for _, node := range asked {
			t := d.target(node, now)
			t.address = samples[node]
			// The node may also get echoes on another's behalf, and lostEchoes relies on their pace.
			actions = d.sendEchoIfDue(node, t, d.timing.Urgent, now, actions)
		}
	}
	if len(samples) == 0 {
		return actions // it has no known node that could be in service
	}
	state := decideCluster(reachability{
		Members: r.members, Missing: now.Sub(r.missingSince),
		Silence: silenceSince(r.silentSince, now), Echoes: r.echoes,
		Heard: r.heard, Now: r.vote, RTT: r.rtt.allowance(),
	}, d.timing)
	if !needed && !stale && r.members > 0 && r.heard {
		state = identity.Reachable
	}
	lost := d.unresponsiveNodes(samples, state, now)
	if state != "" && (state != r.vote || !slices.Equal(lost, r.unresponsive)) {
		r.vote = state
		r.unresponsive = lost
		actions = append(actions, castVote{name, state, lost})
	}
	return actions
}

// unresponsiveNodes returns the unresponsive nodes of a cluster without running
// agents. Only its peers can detect them.
func (d *detector) unresponsiveNodes(
	samples map[identity.NodeName]netip.Addr, state identity.ReachState, now time.Time,
) (lost []string) {
	if state != identity.ReachControlPlaneDown {
		return nil
	}
	for name := range samples {
		if t := d.targets[name]; t != nil && t.echoes >= d.timing.Echoes &&
			silenceSince(t.silentSince, now) >= d.timing.ClusterSilence+d.rttTo(name.Cluster) {
			lost = append(lost, name.Node)
		}
	}
	slices.Sort(lost)
	return lost
}

// suspicion describes why a node is under suspicion, for status output, and says
// for how long it has been missing if it does not reply either.
func (d *detector) suspicion(name identity.NodeName, now time.Time) (text string, silent time.Duration) {
	t := d.targets[name]
	if t == nil || t.member || name.Cluster != d.self.Cluster || t.lastSent.Before(now.Add(-2*d.timing.Slow)) {
		return "", 0
	}
	missing := now.Sub(t.missingSince)
	if t.responds(d.timing, now) {
		return fmt.Sprintf("not in the pool for %.1f s; its datapath responds", missing.Seconds()), 0
	}
	return fmt.Sprintf("not in the pool for %.1f s; no reply to this node's last %d probes",
		missing.Seconds(), t.echoes), missing
}
