package peers

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/clustermesh/peering"
)

// troubleshootTimeout bounds a walk along all connections with one peer.
const troubleshootTimeout = 9500 * time.Millisecond

// Troubleshoot checks the connection to a peer in both directions and sends each
// result as it completes. It returns a sentence describing the first failure, or
// "" if all checks pass.
func (p *Peers) Troubleshoot(ctx context.Context, c *Channel, send func(peering.Check)) (verdict string) {
	ctx, cancel := context.WithTimeout(ctx, troubleshootTimeout)
	defer cancel()
	record := c.Peer()
	var mu sync.Mutex
	checks := map[string][]peering.Check{}
	report := func(check peering.Check) {
		mu.Lock()
		defer mu.Unlock()
		checks[check.From] = append(checks[check.From], check)
		send(check)
	}
	report(p.checkOwn())
	var back error
	var both sync.WaitGroup
	both.Go(func() { _ = p.Verify(ctx, record, false, report) })
	both.Go(func() { back = p.cfg.Peering.AskChecks(ctx, record, report) })
	p.refresh([]*Channel{c})
	both.Wait()
	verdict = firstBroken(append(checks[p.cfg.Self.Cluster], checks[c.Cluster]...))
	if verdict == "" && back != nil {
		verdict = "the return path is unknown because no agent of " + c.Cluster + " could be queried: " + back.Error()
	}
	if verdict == "" {
		// What checks do not see, such as entries that are refused.
		if shown := p.show(c, p.cfg.Gossip.Overview(), true); len(shown.Why) > 0 {
			verdict = shown.Why[0]
		}
	}
	return verdict
}

// checkOwn looks at what everything else needs: the own store.
func (p *Peers) checkOwn() peering.Check {
	name := p.cfg.Self.Cluster
	check := peering.Check{Name: peering.CheckStore, From: name, To: name, Target: strings.Join(p.cfg.Endpoints, ","), Outcome: peering.OK, Detail: "the local etcd responds"}
	if _, problems := p.cfg.Channels.own.State(p.cfg.Refusals, time.Time{}); len(problems) > 0 {
		check.Outcome, check.Detail, check.Cause = peering.Failed, strings.Join(problems, "; "), "fix this cluster's etcd first"
	}
	return check
}

// checkOrder is the order of checks: what others depend on comes first, and of
// the two directions' same check the own one.
var checkOrder = []string{
	peering.CheckTransit, peering.CheckName, peering.CheckTCP, peering.CheckMTU, peering.CheckClock, peering.CheckTLS, peering.CheckStore, peering.CheckAPI,
	peering.CheckGossipTCP, peering.CheckGossipUDP, peering.CheckTunnel, peering.CheckWireGuard, peering.CheckPods,
}

// firstBroken says what is broken first and why, in a sentence; empty if
// nothing is. A wrong clock makes certificates look expired, so it is told
// before those.
func firstBroken(checks []peering.Check) string {
	slices.SortStableFunc(checks, func(a, b peering.Check) int { return distance(a) - distance(b) })
	for _, name := range checkOrder {
		for _, c := range checks {
			if c.Outcome == peering.Failed && (c.Name == name || c.From == c.To) {
				verdict := c.Name + " from " + c.From + " to " + c.To + inBrackets(c.Target) + ": " + c.Detail
				if c.Cause != "" {
					verdict += "; likely cause: " + c.Cause
				}
				return verdict
			}
		}
	}
	return ""
}

// distance is 0 for what is tried within a cluster, which all else needs.
func distance(c peering.Check) int {
	if c.From == c.To {
		return 0
	}
	return 1
}
