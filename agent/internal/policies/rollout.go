package policies

import (
	"slices"

	"causeway/observe/api"
	"causeway/policy"
)

// maxRollout is the number of changes that a rollout remembers.
const maxRollout = 32

// rollout lists this node's latest changes, oldest first. Nodes report only a digest,
// from which it tells the policies that they lack.
type rollout []rolloutStep

type rolloutStep struct {
	from policy.ID // the digest before the change
	// changed has the keys of the new and updated policies.
	changed map[string]bool
}

// rolloutAfter returns the rollout of the snapshot that follows before.
func rolloutAfter(before, now *snapshot) rollout {
	switch {
	case before.entries == nil:
		return nil
	case before.digest == now.digest:
		return before.rollout
	}
	step := rolloutStep{before.digest, map[string]bool{}}
	for key, e := range now.entries {
		if old := before.entries[key]; old == nil || old.version != e.version || old.resolved == nil {
			step.changed[key] = true
		}
	}
	return append(slices.Clone(before.rollout[max(0, len(before.rollout)+1-maxRollout):]), step)
}

// markPending marks the policies that a node with another digest may lack.
func (r rollout) markPending(all []api.Policy, digest policy.ID) {
	for _, step := range slices.Backward(r) {
		for i := range all {
			all[i].Pending = all[i].Pending || (step.changed[all[i].Key()] && !all[i].Offered)
		}
		if step.from == digest {
			return
		}
	}
	markAllPending(all)
}

func markAllPending(all []api.Policy) {
	for i := range all {
		all[i].Pending = !all[i].Offered
	}
}
