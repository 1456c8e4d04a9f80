package filter

import (
	"slices"

	"causeway/lb/l7/exchange"
)

// This file makes a rate limit by a header wait for the authentication that sets
// the header. Before that, it would count whatever the client has sent.

// limitedHeader returns the header that a rate limit counts by, or "".
func (s *step) limitedHeader() string {
	if s.RateLimit == nil || s.RateLimit.Shared {
		return ""
	}
	return s.RateLimit.Header
}

// lastToSet returns the index of the last step that authenticates a header, or
// -1. all may be nil.
func (all *steps) lastToSet(header string) int {
	if all == nil || !all.authenticates || header == "" {
		return -1
	}
	for i := len(all.list) - 1; i >= 0; i-- {
		if all.list[i].SetsIdentity(header) {
			return i
		}
	}
	return -1
}

// orderUserLimits moves limits behind the authentication of their own scope.
func (all *steps) orderUserLimits() {
	for i := len(all.list) - 1; i >= 0; i-- {
		last := all.lastToSet(all.list[i].limitedHeader())
		if all.list[i].perUser = last >= 0; last > i {
			limit := all.list[i]
			all.list = slices.Insert(slices.Delete(all.list, i, i+1), last, limit)
		}
	}
}

// awaitsLaterScope reports whether s, a step of all, is a limit by a header that
// is still the client's, and that a later scope authenticates.
func (p *pipeline) awaitsLaterScope(r *request, all *steps, s *step) bool {
	header := s.limitedHeader()
	if header == "" || s.perUser || all == p.target || exchange.Removes(r.plan.Request, header) {
		return false
	}
	return p.target.lastToSet(header) >= 0 ||
		all == p.outer && p.rule.lastToSet(header) >= 0 || all != p.outer && p.outer.lastToSet(header) >= 0
}

// runDeferred applies the limits that have waited for a step, or all that are
// left if it is nil. It reports whether the request may go on.
func (p *pipeline) runDeferred(r *request, after *step) bool {
	for i, s := range p.deferred {
		if s == nil || r.plan.Status != 0 || after != nil && !after.SetsIdentity(s.limitedHeader()) {
			continue
		}
		limit := *s
		if p.deferred[i], limit.perUser = nil, after != nil; !p.anonymous {
			r.quota.limitRate(r, &limit)
		}
	}
	return r.plan.Status == 0
}
