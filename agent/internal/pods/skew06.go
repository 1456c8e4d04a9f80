package pods

import (
	"context"
	"time"

	"causeway/identity"
	"causeway/policy"
)

// announcementPeriod lets a new identity reach the nodes of all clusters.
const announcementPeriod = time.Second

var afterAnnouncement = time.After // a variable for tests

// announce allocates the identities of the pods that gain policy.OmittedLabel, which after an
// upgrade from 0.6.0 are those of all Jobs and StatefulSets. It returns once other nodes have
// had time to learn them, since no selector allows the packets of an unknown identity.
func (r *relabeler) announce(ctx context.Context, queued map[string]identity.Labels) (release func()) {
	var held []identity.Labels
	for id, labels := range queued {
		ep, ok := r.registry.get(id)
		if !ok || ep.Sandbox == "" || ep.Labels[policy.OmittedLabel] != "" || labels[policy.OmittedLabel] == "" {
			continue
		}
		if _, err := r.identities.allocate(ctx, labels); err != nil {
			break // relabel reports it.
		}
		held = append(held, labels)
	}

	if len(held) > 0 {
		select {
		case <-afterAnnouncement(announcementPeriod):
		case <-ctx.Done():
		}
	}
	return func() {
		for _, labels := range held {
			r.identities.release(ctx, labels)
		}
	}
}
