package peers

import (
	"context"
	"time"

	"causeway/clustermesh/peering"
)

// A peer's report on the connection is fetched on demand.
const (
	// reportFresh is the age up to which a report is reused, and reportStale
	// the age at which it is ignored.
	reportFresh = 2 * time.Second
	reportStale = 10 * time.Second
	// reportWait limits how long status waits for a report to replace a missing
	// or stale one. reportTimeout limits the request.
	reportWait    = 800 * time.Millisecond
	reportTimeout = 3 * time.Second
)

// report is a peer's latest report on the connection.
type report struct {
	of    string // the peer's user, which identifies the connection
	word  peering.Report
	err   error
	began time.Time // the start of the last query
	asked time.Time // the last response or failure
	heard time.Time // the last response
	ahead time.Duration
	// closed counts the consecutive failed probes of each TCP port, by its
	// description.
	closed  map[string]int
	running chan struct{} // closed when the query in progress ends; nil if there is none
}

// stale reports whether the last response is too old to use.
func (r *report) stale() bool { return time.Since(r.heard) > reportStale }

// refresh queries the peers whose last report is old, and waits briefly for the
// responses. All queries start before the wait, which a dead peer uses up.
func (p *Peers) refresh(all []*Channel) {
	var pending []chan struct{}
	for _, c := range all {
		if running, needed := p.start(c); needed {
			pending = append(pending, running)
		}
	}
	deadline := time.NewTimer(reportWait)
	defer deadline.Stop()
	for _, running := range pending {
		select {
		case <-running:
		case <-deadline.C:
			return
		}
	}
}

// start queries a peer unless it was queried just now. It returns a channel
// that is closed when the query ends, and whether that is worth waiting for:
// either the last report is stale, or the last query succeeded, so this one
// should be quick.
func (p *Peers) start(c *Channel) (running chan struct{}, needed bool) {
	peer := c.Peer()
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.reports[c.Cluster]
	if r == nil || r.of != peer.User {
		r = &report{of: peer.User}
		p.reports[c.Cluster] = r
	}
	if r.running != nil {
		// A peer that has just died must not delay every status until the timeout.
		return r.running, (r.stale() || r.err == nil) && time.Since(r.began) < reportWait
	}
	if time.Since(r.asked) < reportFresh || p.ended {
		return nil, false
	}
	r.running, r.began = make(chan struct{}), time.Now()
	p.asking.Go(func() { p.fetch(peer, r) })
	return r.running, r.stale() || r.err == nil
}

// fetch queries a peer and probes its TCP ports.
func (p *Peers) fetch(peer peering.Peer, r *report) {
	ctx, cancel := context.WithTimeout(p.ctx, reportTimeout)
	defer cancel()
	begun := p.cfg.Now()
	tried := make(chan []string, 1)
	go func() { tried <- (&linkProbe{cfg: p.cfg, peer: peer}).closedTCP(ctx) }()
	word, err := p.cfg.Peering.Ask(ctx, peer)
	took := p.cfg.Now().Sub(begun)

	// Publish the response now: the port probes may take until their timeout.
	p.mu.Lock()
	r.err = err
	if err == nil {
		r.word, r.heard, r.ahead = word, time.Now(), word.At.Sub(begun.Add(took/2))
	}
	p.mu.Unlock()

	closed := map[string]int{}
	for _, port := range <-tried {
		closed[port] = r.closed[port] + 1 // only this goroutine writes it
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r.asked, r.closed = time.Now(), closed
	close(r.running)
	r.running = nil
}

// lastReport returns a peer's latest report.
func (p *Peers) lastReport(peer peering.Peer) report {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r := p.reports[peer.Name()]; r != nil && r.of == peer.User {
		return *r
	}
	return report{}
}

// Word returns this node's report on the connection to a peer, for that peer to
// display.
func (p *Peers) Word(cluster string) peering.Report {
	out := peering.Report{At: p.cfg.Now(), Node: p.cfg.Self}
	c := p.cfg.Channels.Get(cluster)
	if c == nil || c.Local {
		return out
	}
	p.recheckPorts(c)
	shown := p.show(c, p.cfg.Gossip.Overview(), false)
	out.State, out.Problems = c.Peer().State, shown.Why
	out.RTT, out.Loss, out.MTU = time.Duration(shown.Out.RTT*float64(time.Millisecond)), shown.Out.Loss, shown.Out.MTU
	if c.Peer().Transit != nil {
		out.Transport = p.cfg.TransitStatus(cluster).Transport
	}
	out.Last = time.Duration(shown.Out.Last) * time.Millisecond
	if shown.Out.Last < 0 {
		out.Last = -1
	}
	return out
}

// recheckPorts probes a peer again if its ports were closed. Probes run on
// demand, so the peer would otherwise hear of an outage long after its end.
func (p *Peers) recheckPorts(c *Channel) {
	if len(p.lastReport(c.Peer()).closed) > 0 {
		p.start(c)
	}
}

// watchDenied asks peers whose etcds deny access whether they have disconnected
// this cluster, until ctx is done. The query itself updates the record.
func (p *Peers) watchDenied(ctx context.Context) {
	tick := time.NewTicker(reportFresh)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		for _, c := range p.cfg.Channels.OfPeers() {
			if c.Store.Status().Denied && !c.proxied() {
				p.start(c)
			}
		}
	}
}

// wait waits for the queries in progress, after ctx is done.
func (p *Peers) wait() {
	p.mu.Lock()
	p.ended = true
	p.mu.Unlock()
	p.asking.Wait()
}
