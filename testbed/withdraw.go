package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed/internal/host"
)

const (
	// withdrawTimeout limits the wait for a withdrawal to reach all nodes.
	withdrawTimeout = 5 * time.Second
	// withdrawTime is an extra delay for state that the agents do not list: the
	// proxies' tables and connections in flight.
	withdrawTime = 300 * time.Millisecond
)

// waitWithdrawn returns when no node sends new connections to pod any more. The
// warning names one that still does. It does not wait during a partition.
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
		if errors.Is(err, api.ErrNoAgent) || (err == nil && !offers(services, pod)) {
			return true
		}
		if wait.SleepErr(ctx, host.PollInterval) != nil {
			return false
		}
	}
}

// offers reports whether a node's BPF maps may still have pod as a ready backend.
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
