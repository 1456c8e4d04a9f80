package peers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
)

// checkTimeout limits one attempt at a check, checkRetryDelay is the delay between
// attempts, and checkRetryTimeout is how long a check is retried. The timeouts are
// for a nearby peer, and grow with the RTT.
const (
	checkTimeout      = 1500 * time.Millisecond
	checkRetryDelay   = 50 * time.Millisecond
	checkRetryTimeout = 4 * time.Second
	checkRetryTrips   = 2 * rtt.Request
)

// linkCheck is one connectivity check between this cluster and a peer. try
// makes one attempt.
type linkCheck struct {
	name string
	try  func(ctx context.Context) checkResult
	// needs lists the checks that must pass first.
	needs []string
	// retryTimeout replaces checkRetryTimeout if it is longer.
	retryTimeout time.Duration
}

// checkResult is the result of one attempt: its target and detail, or the error and
// its likely cause.
type checkResult struct {
	target, detail string
	err            error
	cause          string
	// node is the probed node, if any.
	node *identity.Node
	// skipped is true if the check does not apply.
	skipped bool
	// progressing is true if the check fails but is making progress. It is then
	// retried beyond its retry timeout.
	progressing bool
}

// Verify runs all connectivity checks from this node to a peer and reports each
// as it completes. If wait is set, it retries until all pass or ctx is done. The
// error names the first failed check.
func (p *Peers) Verify(ctx context.Context, peer records.Peer, wait bool, report func(peercheck.Check)) error {
	failed := map[string]bool{}
	var first error
	checks := withNodesCheck(linkChecks(p.cfg, peer, wait), p.cfg, peer.Name(), wait)
	if wait && peer.Change != nil {
		checks = changeChecks(p.cfg, peer)
	}
	for _, c := range checks {
		check := peercheck.Check{Name: c.name, From: p.cfg.Self.Cluster, To: peer.Name(), Outcome: peercheck.Skipped}
		if i := slices.IndexFunc(c.needs, func(n string) bool { return failed[n] }); i >= 0 {
			check.Detail = "skipped because an earlier check failed: " + c.needs[i]
			failed[c.name] = true
			report(check)
			continue
		}
		start := time.Now()
		t := runCheck(ctx, c, wait, func() time.Duration { return p.cfg.rttTo(peer.Name()) })
		check.Took = time.Since(start)
		check.Target = t.target
		check.Detail = t.detail
		switch {
		case t.err != nil:
			check.Outcome, check.Detail, check.Cause = peercheck.Failed, t.err.Error(), t.cause
			check.Code = peercheck.CodeOf(t.err)
			failed[c.name] = true
			if first == nil {
				first = fmt.Errorf("%s from %s to %s%s: %w", c.name, check.From, check.To,
					parenthesize(t.target), t.err)
				if t.cause != "" {
					first = fmt.Errorf("%w; %s", first, t.cause)
				}
			}
		case !t.skipped:
			check.Outcome = peercheck.OK
		}
		report(check)
	}
	return first
}

func parenthesize(target string) string {
	if target == "" {
		return ""
	}
	return " (" + target + ")"
}

// runCheck runs a check. With retry, it repeats until the check passes or its
// retry timeout passes. measured returns the current RTT to the peer.
func runCheck(ctx context.Context, c linkCheck, retry bool, measured func() time.Duration) checkResult {
	var last checkResult
	for began := time.Now(); ; {
		t := c.try(ctx)
		if t.err != nil && wait.Expired(ctx) {
			// An interrupted attempt is no evidence about the cause.
			if last.err == nil {
				last = checkResult{target: t.target, err: errOutOfTime}
			}
			return last
		}
		timeout := rtt.Timeout(max(checkRetryTimeout, c.retryTimeout), measured(), checkRetryTrips)
		if t.err == nil || !retry || (!t.progressing && time.Since(began) >= timeout) ||
			!wait.Sleep(ctx, checkRetryDelay) {
			return t
		}
		last = t
	}
}

var errOutOfTime = errors.New("timed out before the check finished")

// linkChecks lists the checks in dependency order.
func linkChecks(cfg Config, peer records.Peer, wait bool) []linkCheck {
	l := &linkProbe{cfg: cfg, peer: peer}
	tunnel := linkCheck{name: peercheck.CheckTunnel, try: l.tunnel}
	if peer.Path.Indirect() || cfg.Ports.Mode.Covers(false) || peer.Cluster.EncryptionMode().Covers(false) {
		tunnel = linkCheck{name: peercheck.CheckWireGuard, try: l.wireGuard}
	}
	first := linkCheck{name: peercheck.CheckName, try: l.resolveNames}
	var link []string
	if peer.ByTransit() {
		first = linkCheck{name: peercheck.CheckTransit, try: l.awaitTransit(wait), retryTimeout: transitLinkTimeout}
		link = []string{first.name}
	}
	data := []linkCheck{
		{name: peercheck.CheckGossipTCP, try: l.gossipTCP}, {name: peercheck.CheckGossipUDP, try: l.gossipUDP}, tunnel,
	}
	if peer.Path.Indirect() {
		// WireGuard may have to start first, and then carries gossip too.
		tunnel.needs = link
		tunnel.retryTimeout = 2 * checkRetryTimeout
		data = []linkCheck{
			tunnel,
			{name: peercheck.CheckGossipTCP, try: l.inTunnel(l.gossipTCP), needs: []string{tunnel.name}},
			{name: peercheck.CheckGossipUDP, try: l.inTunnel(l.gossipUDP), needs: []string{tunnel.name}},
		}
	}
	return slices.Concat([]linkCheck{
		first,
		{name: peercheck.CheckTCP, try: l.tcp, needs: []string{first.name}},
		{name: peercheck.CheckTLS, try: l.tls, needs: []string{peercheck.CheckTCP}},
		{name: peercheck.CheckStore, try: l.store, needs: []string{peercheck.CheckTLS}},
		{name: peercheck.CheckAPI, try: l.api, needs: link},
		{name: peercheck.CheckClock, try: l.clock, needs: []string{peercheck.CheckAPI}},
	}, data, []linkCheck{
		{name: peercheck.CheckPods, try: l.pods, needs: []string{tunnel.name}},
		{name: peercheck.CheckMTU, try: l.mtu, needs: []string{peercheck.CheckPods}},
	})
}
