package filter

import (
	"slices"

	"causeway/lb/l7/exchange"
)

// This file makes a rate limit by a header wait for the authentication that sets
// the header. Before that, it would count whatever the client has sent.

// lastToSet returns the index of the last step that may authenticate a header, or
// -1. all may be nil.
//
// An authorization server that may set any header, as with gRPC, counts for all of them.
func (all *steps) lastToSet(header string) int {
	if all == nil || !all.authenticates || header == "" {
		return -1
	}
	for i, v := range slices.Backward(all.list) {
		if v.MaySetIdentity(header) {
			return i
		}
	}
	return -1
}

// orderUserLimits moves limits behind the authentication of their own scope.
func (all *steps) orderUserLimits() {
	for i := len(all.list) - 1; i >= 0; i-- {
		last := all.lastToSet(all.list[i].LimitedHeader())
		all.list[i].perUser = last >= 0
		if last > i {
			limit := all.list[i]
			all.list = slices.Insert(slices.Delete(all.list, i, i+1), last, limit)
		}
	}
}

// awaitsLaterScope reports whether s, a step of all, is a limit by a header that
// is still the client's, and that a later scope authenticates.
func (p *pipeline) awaitsLaterScope(r *request, all *steps, s *step) bool {
	header := s.LimitedHeader()
	if header == "" || all == p.target || exchange.Removes(r.plan.Request, header) {
		return false
	}
	return p.target.lastToSet(header) >= 0 || p.someBackendSets(r, header) ||
		(all == p.outer && p.rule.lastToSet(header) >= 0) || (all != p.outer && p.outer.lastToSet(header) >= 0)
}

// someBackendSets reports whether the filters of one of the backends that the request
// may go to, or those of its Service, authenticate a header.
func (p *pipeline) someBackendSets(r *request, header string) bool {
	for _, rule := range p.candidates {
		for i := 0; rule != nil && i < len(rule.backends); i++ {
			if b := &rule.backends[i]; b.steps.lastToSet(header) >= 0 || r.conn.targetSteps(b).lastToSet(header) >= 0 {
				return true
			}
		}
	}
	return false
}

// hasSet reports whether a step that has run has authenticated a header.
func (s *step) hasSet(r *request, header string) bool {
	return s.MaySetIdentity(header) && exchange.Removes(r.plan.Request, header)
}

// runDeferred applies the limits that have waited for a step, or all that are
// left if it is nil. It reports whether the request may go on.
func (p *pipeline) runDeferred(r *request, after *step) bool {
	for i, s := range p.deferred {
		if s == nil || r.plan.Status != 0 || (after != nil && !after.hasSet(r, s.LimitedHeader())) {
			continue
		}
		p.deferred[i] = nil
		if !p.anonymous {
			r.quota.limitRate(r, s)
		}
	}
	return r.plan.Status == 0
}
