package hostgroup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/peering/peercheck"
	"causeway/internal/wait"
	"causeway/observe/api"
)

const (
	pollInterval = 250 * time.Millisecond
	// startTimeout allows for the BPF verifier on a small, busy machine.
	startTimeout = 2 * time.Minute
	// settleTimeout limits the wait for something that may never become true.
	settleTimeout = 20 * time.Second
	peerTimeout   = time.Minute
)

// poll reports whether done returned true in time.
func poll(ctx context.Context, timeout time.Duration, done func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for !done(ctx) {
		if !wait.Sleep(ctx, pollInterval) {
			return false
		}
	}
	return true
}

// awaitHealthy returns the problems that the agent still reports after a while.
func awaitHealthy(ctx context.Context) (problems []string) {
	c := api.NewClient(api.DefaultSocket)
	defer c.Close()
	problems = []string{"the agent does not respond"}
	poll(ctx, settleTimeout, func(ctx context.Context) bool {
		if s, err := c.Status(ctx); err == nil {
			problems = s.Problems
		}
		return len(problems) == 0
	})
	return problems
}

// currentPeers omits the peers that have disconnected the group.
func currentPeers(ctx context.Context) ([]api.Peer, error) {
	c := api.NewClient(api.DefaultSocket)
	defer c.Close()
	peers, err := c.Peers(ctx)
	return slices.DeleteFunc(peers, func(p api.Peer) bool { return p.State == "left" }), err
}

// checkPeer returns nil once a probe of this host has crossed the tunnel in both
// directions. A new agent lists a peer as connected before its first probe times out.
func checkPeer(ctx context.Context, p api.Peer) error {
	if p.State != "connected" {
		return fmt.Errorf("%s: %s", p.Name, cmp.Or(strings.Join(p.Why, "; "), p.State))
	}
	c := api.NewClient(api.DefaultSocket)
	defer c.Close()
	var verdict string
	for event, err := range c.Troubleshoot(ctx, api.TroubleshootRequest{Peer: p.Name}) {
		if err != nil {
			return err
		}
		if k := event.Check; k != nil && k.To == p.Name && k.Name == peercheck.CheckPods && k.Outcome == string(peercheck.OK) {
			return nil
		}
		verdict = event.Verdict
	}
	return fmt.Errorf("%s: %s", p.Name, cmp.Or(verdict, "no probe has crossed the tunnel"))
}

// isConnected gives an existing connection time to come up.
func isConnected(ctx context.Context, cluster string) (connected bool) {
	poll(ctx, settleTimeout, func(ctx context.Context) bool {
		peers, err := currentPeers(ctx)
		i := slices.IndexFunc(peers, func(p api.Peer) bool { return p.Name == cluster })
		connected = i >= 0 && checkPeer(ctx, peers[i]) == nil
		return connected || (err == nil && i < 0)
	})
	return connected
}

// awaitPeers fails unless packets cross to one of the group's peers. Other problems
// may be those of another host or cluster, so it only returns them.
func awaitPeers(ctx context.Context) (problems []string, err error) {
	awaitHealthy(ctx) // Until it has read etcd, the agent knows no peers.
	why := errors.New("the agent does not respond")
	if !poll(ctx, peerTimeout, func(ctx context.Context) bool {
		peers, err := currentPeers(ctx)
		for _, p := range peers {
			failed := checkPeer(ctx, p)
			if failed == nil {
				return true
			}
			if ctx.Err() == nil {
				why = failed
			}
		}
		return err == nil && len(peers) == 0
	}) {
		return nil, fmt.Errorf("this host reaches none of the group's peers: %w; check the ports between it, "+
			"the group's other hosts and the peers, and join again", why)
	}
	return awaitHealthy(ctx), nil
}
