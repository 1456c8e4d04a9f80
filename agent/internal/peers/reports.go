package peers

import (
	"context"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
	"causeway/observe/api"
)

// A peer's report on the connection is fetched on demand.
const (
	// reportCacheTTL is the age up to which a report is reused, and reportMaxAge
	// the age at which it is ignored.
	reportCacheTTL = 2 * time.Second
	reportMaxAge   = 10 * time.Second
	// reportWait limits how long status waits for a report to replace a missing
	// or stale one. reportTimeout limits the request to a nearby peer.
	reportWait    = 800 * time.Millisecond
	reportTimeout = 3 * time.Second
	// maxReportWait caps reportWait for a distant peer. It is below the time that a
	// cluster's status waits for a node.
	maxReportWait = 2 * time.Second
	// failureRecheck is the pause after which a failed query is repeated unasked, so that
	// a lasting failure stays current, and a repair is soon known.
	failureRecheck = 3 * time.Second
)

// report is a peer's latest report on the connection.
type report struct {
	user         string // the peer's user, which identifies the connection
	remote       peering.Report
	err          error
	errAt        time.Time // when err was set
	queryStart   time.Time // the start of the last query
	queryEnd     time.Time // the last response or failure
	lastResponse time.Time // the last response
	clockOffset  time.Duration
	// portFailures counts the consecutive failed probes of each TCP port, by its
	// description.
	portFailures map[string]int
	running      chan struct{} // closed when the query in progress ends; nil if there is none
}

// stale reports whether the last response is too old to use.
func (r *report) stale() bool { return time.Since(r.lastResponse) > reportMaxAge }

// stillFails reports whether a failure says something about the present: it is recent, or the
// query that has followed it closely has had no response either so far.
func (r *report) stillFails(since time.Time) bool {
	if r.running != nil {
		return r.queryStart.Sub(since) <= reportMaxAge
	}
	return time.Since(since) <= reportMaxAge
}

// refreshReports queries the peers whose last report is old, and waits briefly for the
// responses. The wait counts from a query's start, so that a dead peer does not delay
// every status until the timeout.
func (p *Peers) refreshReports(all []*Channel) {
	pending := map[chan struct{}]time.Time{}
	for _, c := range all {
		if running, needed := p.startQuery(c); needed {
			pending[running] = p.lastReport(c.Peer()).queryStart.Add(p.reportWaitFor(c))
		}
	}
	for running, deadline := range pending {
		select {
		case <-running:
		case <-time.After(time.Until(deadline)):
		}
	}
}

// reportWaitFor returns how long after a query's start status waits for it. It waits
// longer for a distant peer, if there is no recent report to show.
func (p *Peers) reportWaitFor(c *Channel) time.Duration {
	measured := p.cfg.rttTo(c.Cluster)
	last := p.lastReport(c.Peer())
	if measured == 0 || !last.stale() {
		return reportWait
	}
	return min(reportWait+rtt.Trips(measured, rtt.Request), maxReportWait)
}

// startQuery queries a peer unless it was queried just now. It returns a channel
// that is closed when the query ends, and whether that is worth waiting for:
// either the last report is stale, or the last query succeeded, so this one
// should be quick.
func (p *Peers) startQuery(c *Channel) (running chan struct{}, needed bool) {
	peer := c.Peer()
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.reports[c.Cluster]
	if r == nil || r.user != peer.User {
		r = &report{user: peer.User}
		p.reports[c.Cluster] = r
	}
	if r.running != nil {
		return r.running, r.stale() || r.err == nil
	}
	if time.Since(r.queryEnd) < r.cacheTTL() || p.stopped {
		return nil, false
	}
	r.running = make(chan struct{})
	r.queryStart = time.Now()
	p.queries.Go(func() { p.fetchReport(peer, r) })
	return r.running, r.stale() || r.err == nil || len(r.portFailures) > 0
}

// fetchReport queries a peer and probes its TCP ports.
func (p *Peers) fetchReport(peer records.Peer, r *report) {
	ctx, cancel := context.WithTimeout(p.ctx, rtt.Timeout(reportTimeout, p.cfg.rttTo(peer.Name()), rtt.Request))
	defer cancel()
	start := p.cfg.Now()
	blocked := make(chan []string, 1)
	go func() { blocked <- (&linkProbe{cfg: p.cfg, peer: peer}).blockedTCPPorts(ctx) }()
	remote, err := p.cfg.Peering.Ask(ctx, peer)
	took := p.cfg.Now().Sub(start)

	// Publish the response now: the port probes may take until their timeout.
	p.mu.Lock()
	r.err = err
	r.errAt = time.Now()
	if err == nil {
		r.remote, r.lastResponse, r.clockOffset = remote, time.Now(), rtt.Skew(remote.At, start, start.Add(took))
	}
	p.mu.Unlock()

	// Only this goroutine writes the fields that it reads here.
	failures := map[string]int{}
	for _, port := range <-blocked {
		failures[port] = 1
		if r.stillFails(r.queryEnd) {
			failures[port] += r.portFailures[port]
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r.queryEnd = time.Now()
	r.portFailures = failures
	close(r.running)
	r.running = nil
}

// lastReport returns a peer's latest report.
func (p *Peers) lastReport(peer records.Peer) report {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r := p.reports[peer.Name()]; r != nil && r.user == peer.User {
		return *r
	}
	return report{}
}

// ProbedRTT returns the RTT of this node's probes of a peer, or 0 if none has had a
// reply.
func (p *Peers) ProbedRTT(cluster string) time.Duration {
	return time.Duration(p.cfg.Links.Path(cluster, false).RTT * float64(time.Millisecond))
}

// Word returns this node's report on the connection to a peer, for that peer to
// display.
func (p *Peers) Word(cluster string) peering.Report {
	overview := p.cfg.Gossip.Overview()
	out := peering.Report{At: p.cfg.Now(), Node: p.cfg.Self, GossipKeys: keysOf(overview)}
	c := p.cfg.Channels.Get(cluster)
	if c == nil || c.Local {
		return out
	}
	p.recheckPorts(c)
	status := p.describe(c, overview, false)
	out.State = c.Peer().State
	if status.State == api.PeerUnknown {
		out.Last = -1
		return out // Without an RTT or a problem, the peer takes it as unknown too.
	}

	out.Problems = status.Why
	switch {
	case len(status.Why) == 0:
	case status.Why[0] == status.Out.Problem:
		out.Code = status.Out.Code
	case status.Why[0] == status.Control.Detail:
		out.Code = status.Control.Code
	}
	out.RTT = time.Duration(status.Out.RTT * float64(time.Millisecond))
	out.Loss = status.Out.Loss
	out.MTU = status.Out.MTU
	if c.Peer().Transit != nil {
		out.Transport = p.cfg.TransitStatus(cluster).Transport
	}
	out.Last = time.Duration(status.Out.Last) * time.Millisecond
	if status.Out.Last < 0 {
		out.Last = -1
	}
	return out
}

// recheckPorts probes a peer again if its ports were closed. Probes run on
// demand, so the peer would otherwise hear of an outage long after its end.
func (p *Peers) recheckPorts(c *Channel) {
	if len(p.lastReport(c.Peer()).portFailures) > 0 {
		p.startQuery(c)
	}
}

// watchFailures repeats failed queries until ctx is done. It also asks peers whose etcds deny
// access whether they have disconnected this cluster. The query itself updates the record.
func (p *Peers) watchFailures(ctx context.Context) {
	tick := time.NewTimer(reportCacheTTL)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			tick.Reset(wait.Aligned(reportCacheTTL))
		case <-ctx.Done():
			return
		}
		for _, c := range p.cfg.Channels.OfPeers() {
			if p.needsRecheck(c) || (c.Store.Status().Denied && !c.proxied()) {
				p.startQuery(c)
			}
		}
	}
}

// needsRecheck reports whether the last query has failed some time ago. A peer that does not
// answer through the tunnel either is left alone, because the probes report that.
func (p *Peers) needsRecheck(c *Channel) bool {
	last := p.lastReport(c.Peer())
	if (last.err == nil && len(last.portFailures) == 0) || time.Since(last.queryEnd) < failureRecheck {
		return false
	}
	path := p.cfg.Links.Path(c.Cluster, false)
	return !path.Silent()
}

// waitForQueries waits for the queries in progress, after ctx is done.
func (p *Peers) waitForQueries() {
	p.mu.Lock()
	p.stopped = true
	p.mu.Unlock()
	p.queries.Wait()
}
