package policies

import (
	"slices"
	"time"

	"causeway/policy"
)

// revision is a list of policies and the period in which the kernel had it.
// Periods overlap, because pods change over one at a time.
type revision struct {
	policies    []*policy.Policy
	from, until time.Time // until is zero for the current revision
}

// history attributes a drop to the policies of its time. The oldest is first.
type history []revision

const (
	// maxRevisions is how many changes back "policy drops" can name the policy that applied at the
	// time of a denial.
	maxRevisions = 128
	// clockSlack is how far the kernel's coarse clock may lag: two ticks at 100 Hz.
	clockSlack = 20 * time.Millisecond
)

// with returns the history after policies were written between two times.
func (h history) with(policies []*policy.Policy, began, done time.Time) history {
	if len(h) > 0 {
		if slices.Equal(h[len(h)-1].policies, policies) {
			return h
		}
		h = slices.Clone(h[max(0, len(h)+1-maxRevisions):])
		h[len(h)-1].until = done
		h = slices.DeleteFunc(h, func(r revision) bool { return done.Sub(r.until) > historyWindow })
	}
	return append(h, revision{policies: policies, from: began})
}

// at returns the revisions that may have applied at a kernel timestamp.
func (h history) at(t time.Time) (all []revision) {
	for _, r := range h {
		if !t.Before(r.from.Add(-clockSlack)) && (r.until.IsZero() || !t.After(r.until)) {
			all = append(all, r)
		}
	}
	return all
}
