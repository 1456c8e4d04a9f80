package silence

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"causeway/lb/l7/internal/balance"
)

const (
	// probeWait is how much longer than 1.5 RTTs a probe's answer may take.
	probeWait = 30 * time.Millisecond
	// A silent place is probed at intervals of a quarter of its silence, within these limits.
	minInterval, maxInterval = 100 * time.Millisecond, time.Second
	// forgetTime ends the inquiry about a place that no request asks for.
	forgetTime = 10 * time.Second
)

// inquiry finds out whether a place is silent, and then when it answers again.
type inquiry struct {
	place balance.Place
	// cause is the path that was overdue, and node is its node.
	cause balance.Path
	node  *node
	// heard is the node's or the cluster's. It is nil for a path, which only a probe clears.
	heard *heard

	began, wanted time.Duration
	// deadline is when the probes must have been answered, or 0 once it has passed.
	deadline, nextRound time.Duration
	// everyone means that the paths of several identities have been probed. Otherwise a
	// policy may be the reason, and one client's policy must not move the other clients.
	everyone bool
	verdict  *balance.Silence
}

func (q *inquiry) isPath() bool    { return q.place.Address.IsValid() }
func (q *inquiry) isCluster() bool { return !q.isPath() && q.place.Node == "" }

// suspect starts the inquiries about an overdue connection. They run side by side, so a
// dead cluster is found as soon as a dead pod.
//
// A connection is overdue after 50 ms plus 1.25 RTTs without an acknowledgment.
func (w *Watch) suspect(c *Conn, now time.Duration) {
	if c.path.Silent() || !inService(c.path) {
		return
	}

	exact := c.path.Place()
	w.inquire(c, exact, nil, now)
	if c.node.cluster == nil {
		return
	}

	// Other traffic often shows that the node and the cluster are alive.
	lately := now - ackWait/2
	if !c.node.heard.since(lately) {
		w.inquire(c, balance.Place{Cluster: exact.Cluster, Node: exact.Node}, &c.node.heard, now)
	}
	if !c.node.cluster.heard.since(lately) {
		w.inquire(c, balance.Place{Cluster: exact.Cluster}, &c.node.cluster.heard, now)
	}
}

func (w *Watch) inquire(c *Conn, place balance.Place, h *heard, now time.Duration) {
	q := w.inquiries[place]
	switch {
	case q == nil:
		q = &inquiry{place: place, cause: c.path, node: c.node, heard: h, began: now, wanted: now}
		if w.startRound(q, &c.path, now) == started {
			w.inquiries[place] = q
		}
	case q.verdict != nil && q.deadline == 0:
		// The verdict is about another identity.
		w.startRound(q, &c.path, now)
	}
}

// roundStart is the result of starting a round of probes.
type roundStart int

const (
	started   roundStart = iota
	postponed            // too many probes are waiting
	impossible
)

// startRound probes the path that a request needs, which may be nil, and the place's
// witnesses.
func (w *Watch) startRound(q *inquiry, needed *balance.Path, now time.Duration) roundStart {
	paths := w.pathsToProbe(q, needed)
	if len(paths) == 0 {
		return impossible
	}

	limit := maxProbes
	if q.isPath() {
		limit /= 2
	}

	if !w.makeRoom(len(paths), limit, now) {
		return postponed
	}

	rtt := q.node.rtt(q.cause, now)
	wait := rtt + rtt/2 + probeWait
	for _, p := range paths {
		if !w.sendProbe(p, wait) {
			return impossible
		}
	}

	// The wait begins once the probes have left, in case this process has been stalled.
	sent := w.now()
	q.nextRound = sent + max(2*wait, min(max((now-q.began)/4, minInterval), maxInterval))
	otherIdentity := func(p balance.Path) bool { return p.Identity != q.cause.Identity }
	widens := !q.everyone && slices.ContainsFunc(paths, otherIdentity)
	if q.verdict == nil || widens {
		q.deadline = sent + wait
	}
	q.everyone = q.everyone || widens
	return started
}

func (w *Watch) pathsToProbe(q *inquiry, needed *balance.Path) (paths []balance.Path) {
	switch {
	case !q.isPath():
		paths = w.witnesses(q)
	case inService(q.cause):
		paths = []balance.Path{q.cause}
	}

	// A single path is no evidence about a node, nor a single node about a cluster.
	if q.verdict == nil && len(paths) == 0 {
		return nil
	}

	if q.verdict != nil && !q.isPath() && needed != nil && inService(*needed) {
		paths = append(paths, *needed)
	}
	if q.verdict != nil && len(paths) == 0 && inService(q.cause) {
		paths = append(paths, q.cause)
	}

	// One more lost packet must not be enough for a verdict.
	if q.verdict == nil && len(paths) == 1 {
		paths = append(paths, paths[0])
	}
	return paths
}

// advanceInquiries reaches the verdicts that are due, and checks the existing ones.
func (w *Watch) advanceInquiries(now time.Duration) {
	for _, q := range w.inquiries {
		switch {
		case q.heard != nil && q.heard.since(q.began):
			w.end(q, "answers again")
		case q.deadline != 0 && now >= q.deadline:
			w.conclude(q)
		case q.deadline == 0 && now >= q.nextRound:
			w.repeat(q, now)
		}
	}
}

func (w *Watch) conclude(q *inquiry) {
	if q.verdict == nil {
		w.report(q, "does not answer, so new requests avoid it")
	}
	q.deadline = 0
	q.verdict = &balance.Silence{Identity: q.cause.Identity, Everyone: q.everyone}
	w.changed = true
}

// repeat probes a silent place again. A verdict that cannot be checked does not stand.
func (w *Watch) repeat(q *inquiry, now time.Duration) {
	needed := q.verdict.TakeWanted()
	if needed != nil {
		q.wanted = now
	}
	if now-q.wanted > forgetTime || w.startRound(q, needed, now) == impossible {
		w.end(q, "is no longer probed")
	}
}

func (w *Watch) end(q *inquiry, why string) {
	delete(w.inquiries, q.place)
	if q.verdict != nil {
		w.report(q, why)
		w.changed = true
	}
}

func (w *Watch) publish() {
	verdicts := map[balance.Place]*balance.Silence{}
	for place, q := range w.inquiries {
		if q.verdict != nil {
			verdicts[place] = q.verdict
		}
	}
	w.table.SetSilences(verdicts)
}

// report logs a change. A client can cause any number of them for single paths.
func (w *Watch) report(q *inquiry, what string) {
	subject := "a node "
	level := slog.LevelInfo
	if q.isCluster() {
		subject = "a cluster "
	} else if q.isPath() {
		subject = "a backend "
		level = slog.LevelDebug
	}

	at := q.cause.Place()
	w.log.Log(context.Background(), level, subject+what,
		"cluster", at.Cluster, "node", at.Node, "backend", at.Address, "identity", at.Identity)
}
