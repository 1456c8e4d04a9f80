package nodecreds

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"causeway/identity"
	"causeway/internal/phrase"
)

const (
	// maxProbes is how many agents are probed at a time, for probeTimeout in all.
	maxProbes, probeTimeout = 256, 5 * time.Second
	maxNamedNodes           = 10
)

// unconfirmed returns a warning that names the nodes whose agents do not respond, or
// "". Their kernels keep accepting the revoked node's packets.
func (s *Service) unconfirmed(ctx context.Context, revoked string) string {
	if s.Running == nil {
		return ""
	}
	const effect = "a node accepts the revoked node's traffic until its agent runs and reaches etcd"
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	entries, err := s.Store.List(ctx, identity.NodesPrefix(s.Cluster))
	if err != nil {
		return fmt.Sprintf("warning: cannot check the other nodes' agents (%v): %s", err, effect)
	}
	silent := make([]string, len(entries))
	slots := make(chan struct{}, maxProbes)
	var probes sync.WaitGroup
	for i, entry := range entries {
		if n, err := identity.DecodeNode(entry.Key, entry.Value); err == nil && n.Name != revoked {
			slots <- struct{}{}
			probes.Go(func() {
				defer func() { <-slots }()
				if !s.Running(ctx, n) {
					silent[i] = n.Name
				}
			})
		}
	}
	probes.Wait()
	silent = slices.DeleteFunc(silent, func(name string) bool { return name == "" })
	if len(silent) == 0 {
		return ""
	}
	names := phrase.Some(silent, maxNamedNodes)
	return fmt.Sprintf("warning: no response from the agent of %s: %s", names, effect)
}
