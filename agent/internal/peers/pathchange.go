package peers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/tunnel/transit"
)

// An agent's part of a path change: applying it, ending a trial on time, and the
// checks that decide on it.

// nextExpiry returns a channel that fires when the first running change expires, or
// nil if there is none.
func nextExpiry(records []records.Peer, now time.Time) <-chan time.Time {
	var waits []time.Duration
	for _, r := range records {
		if r.Change != nil && !r.Change.Expired(now) {
			waits = append(waits, r.Change.Expires.Sub(now))
		}
	}
	if len(waits) == 0 {
		return nil
	}
	return time.After(slices.Min(waits))
}

// movePath applies a new path to a channel, whose rows and watch stay.
func (p *Peers) movePath(c *Channel, old, now records.Peer) {
	if old.Choice() == now.Choice() {
		return
	}
	p.cfg.Log.Info("using another path to a peer", "peer", c.Cluster, "from", old.Choice(), "to", now.Choice())
	if old.Path == now.Path {
		return // the transit process changes the transport
	}
	c.conns.closeAll()
	c.Follower.SetPath(now.Path)
	p.cfg.Links.Close(c.Cluster) // its RTT, loss and MTU are the old path's
	p.cfg.Links.Open(c.Cluster)
}

// changeWarning describes an interrupted change, or returns "".
func changeWarning(record records.Peer, now time.Time) string {
	if !record.Change.Expired(now) {
		return ""
	}
	return fmt.Sprintf("a path change was interrupted; this cluster uses the %s path until it has agreed with %s, "+
		"which needs both clusters' etcd and peering API", record.Choice(), record.Name())
}

// changeChecks lists the checks of a path change. Those that need no traffic on the new
// path run before the trial, which a broken path stalls. The first failure ends them.
func changeChecks(cfg Config, peer records.Peer) []linkCheck {
	l := &linkProbe{cfg: cfg, peer: peer.Target()}
	checks := []linkCheck{{name: peercheck.CheckPath, try: l.pathApplied}}
	names := []string{
		peercheck.CheckTunnel, peercheck.CheckWireGuard, peercheck.CheckPods, peercheck.CheckGossipTCP, peercheck.CheckGossipUDP,
	}
	if peer.Change.Preparing() {
		checks[0].try = l.pathPossible
		names = []string{peercheck.CheckName, peercheck.CheckTransit, peercheck.CheckTCP, peercheck.CheckTLS, peercheck.CheckAPI}
	}
	all := linkChecks(cfg, l.peer, true)
	for _, name := range names {
		if i := slices.IndexFunc(all, func(c linkCheck) bool { return c.name == name }); i >= 0 {
			checks = append(checks, all[i])
		}
		if name == peercheck.CheckTransit && l.peer.Choice() == records.ChooseTransitUDP {
			checks = append(checks, linkCheck{name: peercheck.CheckTransitUDP, try: l.transitUDP})
		}
	}
	if !peer.Change.Preparing() {
		checks = append(checks, l.everyNodeCheck())
	}
	for i := range checks {
		c := &checks[i]
		if i > 0 {
			c.needs = []string{checks[i-1].name}
		}
		if !peer.Change.Preparing() {
			c.retryTimeout = time.Minute // the caller limits the trial
		}
	}
	return checks
}

var errChangeUnknown = errors.New("this node has not applied the change yet")

const causeChangeUnknown = "the peer's record has not reached this node, or its clock is ahead: check the agent's log"

// changedChannel returns the peer's channel if it has the probe's change, or nil.
func (l *linkProbe) changedChannel() *Channel {
	c := l.cfg.Channels.Get(l.peer.Name())
	if c == nil || c.Local {
		return nil
	}
	if change := c.Peer().Change; change == nil || change.ID != l.peer.Change.ID {
		return nil
	}
	return c
}

// pathPossible checks that all of the peer's nodes would be accepted on the new path.
func (l *linkProbe) pathPossible(context.Context) checkResult {
	c := l.changedChannel()
	if c == nil {
		return checkResult{err: errChangeUnknown, cause: causeChangeUnknown}
	}
	return checkResult{detail: "no address conflicts", err: c.Follower.CheckPath(l.peer.Path)}
}

// pathApplied checks that this node sends on the new path, so that the other checks
// cannot pass on the old one.
func (l *linkProbe) pathApplied(context.Context) checkResult {
	c := l.changedChannel()
	if c == nil || c.Peer().Change.Phase != records.PhaseCommitted {
		return checkResult{err: errChangeUnknown, cause: causeChangeUnknown}
	}
	tunnels := l.cfg.Tables.Tunnels
	for row := range tunnels.Prefix(l.cfg.Tables.DB.ReadTxn(), tunnels.ByKey(c.Cluster+"/")) {
		if status := row.Status(); row.Object.Path != l.peer.Path || status.Kind != table.Done {
			return checkResult{
				err:   fmt.Errorf("the tunnel to %s is not on the new path yet", row.Object.NodeName()),
				cause: status.Error,
			}
		}
	}
	if t := l.peer.Transit; t != nil && t.Transport != "" && l.cfg.TransitStatus(c.Cluster).Transport != t.Transport {
		return checkResult{
			err:   fmt.Errorf("no transit link is up over %s", transportName(t.Transport)),
			cause: "allow that protocol to the transit port",
		}
	}
	return checkResult{detail: "this node uses " + string(l.peer.Choice())}
}

// transitUDP fails if UDP is known not to work. Only a transit node knows that.
func (l *linkProbe) transitUDP(context.Context) checkResult {
	status := l.cfg.TransitStatus(l.peer.Name())
	switch {
	case status.Transport == transit.UDP || slices.ContainsFunc(status.Links, func(link transit.LinkStatus) bool {
		return link.Up && link.Transport == transit.UDP
	}):
		return checkResult{detail: "a link is up"}
	case len(status.Links) == 0:
		return checkResult{skipped: true, detail: "this is not a transit node"}
	}
	return checkResult{err: errors.New("no transit link is up over UDP"), cause: "allow UDP to the transit port"}
}
