package peers

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/clustermesh/peering/peercheck"
	"causeway/internal/wait/rtt"
)

// troubleshootTimeout limits all checks for a nearby peer, and troubleshootTrips
// is their round trips, with the request for the peer's own checks.
const (
	troubleshootTimeout = 9500 * time.Millisecond
	troubleshootTrips   = 20
)

// Troubleshoot checks the connection to a peer in both directions and sends each
// result as it completes. It returns a sentence describing the first failure, or
// "" if all checks pass.
// It checks all of the peer's live nodes, or a sample if there are more than 256.
func (p *Peers) Troubleshoot(ctx context.Context, c *Channel, send func(peercheck.Check)) (verdict string) {
	ctx, cancel := context.WithTimeout(ctx, rtt.Timeout(troubleshootTimeout, p.cfg.rttTo(c.Cluster), troubleshootTrips))
	defer cancel()
	record := c.Peer()
	var mu sync.Mutex
	checks := map[string][]peercheck.Check{}
	report := func(check peercheck.Check) {
		mu.Lock()
		defer mu.Unlock()
		checks[check.From] = append(checks[check.From], check)
		send(check)
	}
	report(p.checkLocalStore())
	var reverseErr error
	var wg sync.WaitGroup
	wg.Go(func() { _ = p.Verify(ctx, record, false, report) })
	wg.Go(func() { reverseErr = p.cfg.Peering.AskChecks(ctx, record, report) })
	p.refreshReports([]*Channel{c})
	wg.Wait()
	verdict = blackout(p.cfg.Self.String(), checks[p.cfg.Self.Cluster])
	if verdict != "" {
		return verdict
	}
	verdict = firstFailure(append(checks[p.cfg.Self.Cluster], checks[c.Cluster]...))
	if verdict == "" && reverseErr != nil {
		verdict = "the return path is unknown because no agent of " + c.Cluster +
			" could be queried: " + reverseErr.Error()
	}
	if verdict == "" {
		// Include problems that the checks do not cover, such as rejected
		// entries.
		status := p.describe(c, p.cfg.Gossip.Overview(), true)
		// Just after an outage, the peer's periodic probes may not have had a reply
		// yet. Its checks have, and are newer.
		why := slices.DeleteFunc(status.Why, func(s string) bool { return s == status.In.Problem && status.In.Silent() })
		if len(why) > 0 {
			verdict = why[0]
		}
	}
	return verdict
}

// checkLocalStore checks the local etcd, on which everything else depends.
func (p *Peers) checkLocalStore() peercheck.Check {
	name := p.cfg.Self.Cluster
	check := peercheck.Check{
		Name: peercheck.CheckStore, From: name, To: name, Target: strings.Join(p.cfg.Endpoints, ","), Outcome: peercheck.OK,
		Detail: "the local etcd responds",
	}
	if _, problems := p.cfg.Channels.own.State(p.cfg.Refusals, time.Time{}); len(problems) > 0 {
		check.Outcome = peercheck.Failed
		check.Detail = strings.Join(problems.Messages(), "; ")
		check.Cause = "fix this cluster's etcd first"
	}
	return check
}

// checkOrder is the order in which failures are reported. Prerequisites come
// first, and for the same check, this cluster's direction does.
var checkOrder = []string{
	peercheck.CheckTransit, peercheck.CheckName, peercheck.CheckTCP, peercheck.CheckMTU, peercheck.CheckClock, peercheck.CheckTLS,
	peercheck.CheckStore, peercheck.CheckAPI,
	peercheck.CheckGossipTCP, peercheck.CheckGossipUDP, peercheck.CheckTunnel, peercheck.CheckWireGuard, peercheck.CheckPods,
	checkNodes,
}

// firstFailure describes the first failure and its cause in one sentence, or
// returns "". A wrong clock makes certificates look expired, so it is reported
// before them.
func firstFailure(checks []peercheck.Check) string {
	slices.SortStableFunc(checks, func(a, b peercheck.Check) int { return checkScope(a) - checkScope(b) })
	for _, name := range checkOrder {
		for _, c := range checks {
			if c.Outcome == peercheck.Failed && (c.Name == name || c.From == c.To) {
				verdict := c.Name + " from " + c.From + " to " + c.To + parenthesize(c.Target) + ": " + c.Detail
				if c.Cause != "" {
					verdict += "; likely cause: " + c.Cause
				}
				return verdict
			}
		}
	}
	return ""
}

// checkScope is 0 for a check within a cluster, on which all others depend.
func checkScope(c peercheck.Check) int {
	if c.From == c.To {
		return 0
	}
	return 1
}
