package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/agent/api"
	"causeway/internal/wait"
	"causeway/testbed/internal/host"
)

const (
	// withdrawTimeout bounds the wait for nodes that do not hear of a withdrawal.
	withdrawTimeout = 5 * time.Second
	// withdrawTime is left after they have heard, for what their lists do not
	// show: the proxies' tables, and connections that are on their way.
	withdrawTime = 300 * time.Millisecond
)

// waitWithdrawn returns when no node sends new connections to pod any more. The
// warning names one that still does. Behind a partition that is no surprise, so
// nobody is waited for then.
func (pr *podRunner) waitWithdrawn(ctx context.Context, s *State, pod *PodState) (warning string, err error) {
	if len(s.Partitions) > 0 {
		return "", wait.SleepErr(ctx, withdrawTime)
	}
	watching, cancel := context.WithTimeout(ctx, withdrawTimeout)
	defer cancel()
	for _, c := range s.Clusters {
		for _, n := range c.Nodes {
			if warning == "" && !withdrawnAt(watching, pr.client(c.Name, n.Name), pod) {
				warning = fmt.Sprintf("%s/%s has not confirmed the withdrawal within %v: requests from there may fail", c.Name, n.Name, withdrawTimeout)
			}
		}
	}
	return warning, wait.SleepErr(ctx, withdrawTime)
}

// withdrawnAt waits for one agent, unless that does not run, and closes client.
func withdrawnAt(ctx context.Context, client *api.Client, pod *PodState) bool {
	defer client.Close()
	for {
		services, err := client.Services(ctx)
		if errors.Is(err, api.ErrNoAgent) || err == nil && !offers(services, pod) {
			return true
		}
		if wait.SleepErr(ctx, host.PollInterval) != nil {
			return false
		}
	}
}

// offers tells whether a node's kernel may still take pod for a ready backend.
func offers(services []api.Service, pod *PodState) bool {
	for _, s := range services {
		for _, b := range s.Backends {
			address := cmp.Or(b.Real, b.Address)
			if b.Cluster == pod.Cluster && (address == pod.Address || address == pod.Address6) && (!b.Terminating || b.Status.Kind == "pending") {
				return true
			}
		}
	}
	return false
}
