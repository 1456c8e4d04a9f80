package hostgroup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/agent/api"
	"causeway/internal/wait"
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

func works(p api.Peer) bool { return p.State == "connected" }

// isConnected gives an existing connection time to come up.
func isConnected(ctx context.Context, cluster string) (connected bool) {
	poll(ctx, settleTimeout, func(ctx context.Context) bool {
		peers, err := currentPeers(ctx)
		i := slices.IndexFunc(peers, func(p api.Peer) bool { return p.Name == cluster })
		connected = i >= 0 && works(peers[i])
		return connected || err == nil && i < 0
	})
	return connected
}

// awaitPeers fails unless packets cross to one of the group's peers. Other problems
// may be those of another host or cluster, so it only returns them.
func awaitPeers(ctx context.Context) (problems []string, err error) {
	awaitHealthy(ctx) // Until it has read etcd, the agent knows no peers.
	why := []string{"the agent does not respond"}
	if !poll(ctx, peerTimeout, func(ctx context.Context) bool {
		peers, err := currentPeers(ctx)
		if len(peers) > 0 {
			why = peers[0].Why
		}
		return err == nil && (len(peers) == 0 || slices.ContainsFunc(peers, works))
	}) {
		return nil, fmt.Errorf("this host reaches none of the group's peers: %s; check the ports between it, "+
			"the group's other hosts and the peers, and join with a new token", strings.Join(why, "; "))
	}
	return awaitHealthy(ctx), nil
}
