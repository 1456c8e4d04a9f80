package filter

import (
	"bytes"
	"net/http"

	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// pipeline runs the filter lists of a request's scopes. Any may be nil.
//
// Steps run in the order outer, rule, backend, target, so a Service checks
// a request as the route has edited it. Settings rank outer, target, rule,
// backend.
type pipeline struct {
	// outer belongs to the listener, or to the Service port that the client has
	// addressed. target belongs to the Service port that the rule selects, if
	// that is another.
	outer, target, rule, backend *steps
	// running is the list that ran last.
	running                   *steps
	passedOuter, passedTarget bool
	// restart is set if a step had to block outside Plan.Await.
	restart bool
	// anonymous is set once a preflight has skipped an authentication.
	anonymous bool
	// deferred has the rate limits that wait for a later scope, and nil for each
	// that has run.
	deferred []*step
	// candidates are the matched rule and its canary. Either may be nil.
	candidates [2]*rule
}

// listener is what the filter step derives from a listener.
type listener struct {
	steps steps
	tls   listenerTLS
}

func preparedListener(m *match.Listener) *listener {
	if l, ok := m.Prepared.Load().(*listener); ok {
		return l
	}
	m.Prepared.CompareAndSwap(nil, &listener{steps: prepareSteps(&m.Key.Of, m.Filters)})
	return m.Prepared.Load().(*listener)
}

// listenerSteps returns a listener's filters, or nil.
func listenerSteps(m *match.Listener) *steps {
	if len(m.Filters) == 0 {
		return nil
	}
	return &preparedListener(m).steps
}

// serviceSteps returns a Service port's filters, or nil.
func (f *Filters) serviceSteps(p routing.ServicePort) *steps {
	m := f.Index.FiltersOf(p)
	if m == nil {
		return nil
	}
	if all, ok := m.Prepared.Load().(*steps); ok {
		return all
	}

	all := new(steps)
	for _, row := range m.Rows {
		all.add(&row.ID, row.Filters)
	}
	m.Prepared.CompareAndSwap(nil, all)
	return m.Prepared.Load().(*steps)
}

// targetSteps returns the filters of a backend's Service port, unless they
// are already the request's outer ones.
func (c *Conn) targetSteps(b *backend) *steps {
	if b.ServicePort == c.service {
		return nil
	}
	return c.f.serviceSteps(b.ServicePort)
}

// lookAhead reports whether any step on the way to one of a rule's backends
// blocks. If all have the same filters, their settings apply from the start.
func (p *pipeline) lookAhead(r *request, rule *rule, canary *match.Rule) (blocks bool) {
	p.candidates[0] = rule
	if canary != nil {
		p.candidates[1] = prepared(canary)
	}

	blocks = rule.blocks || (canary != nil && prepared(canary).blocks)
	if !r.conn.f.Index.AnyServiceFilters() {
		return blocks
	}

	for i := range rule.backends {
		all := r.conn.targetSteps(&rule.backends[i])
		blocks = blocks || (all != nil && all.blocks)
		if i == 0 {
			p.target = all
		} else if all != p.target {
			p.target = nil
		}
	}

	if canary != nil {
		p.target = nil
		for i := range canary.Backends {
			all := r.conn.f.serviceSteps(canary.Backends[i].ServicePort)
			blocks = blocks || (all != nil && all.blocks)
		}
	}
	return blocks
}

// applySettings applies the settings of the scopes that are known so far.
func (p *pipeline) applySettings(r *request) {
	found := false
	for _, all := range [...]*steps{p.outer, p.target, p.rule, p.backend} {
		for i := 0; all != nil && i < len(all.settings); i++ {
			found = true
			r.settings.apply(r, &all.settings[i])
		}
	}
	if found {
		r.settings.setHSTS(r)
		r.settings.setRequestID(r)
	}
}

// runOuter runs the outer filters, and reports whether the rule may go on.
func (p *pipeline) runOuter(r *request) bool {
	if p.run(r, p.outer) {
		return true
	}
	// Without CORS headers, a page could not tell a rejection from a network error.
	for i := 0; p.rule != nil && i < len(p.rule.list); i++ {
		if c := p.rule.list[i].cors; c != nil && !r.isPreflight() {
			c.apply(r)
		}
	}
	return false
}

// runFor runs the filters of a backend and of its Service port, and reports
// whether the request may go there. addressed is p.outer if that has yet to run.
func (p *pipeline) runFor(r *request, b *backend, addressed *steps) bool {
	target := r.conn.targetSteps(b)
	if len(b.steps.settings) > 0 || target != p.target {
		p.target = target
		p.backend = &b.steps
		p.applySettings(r)
	}

	if !p.run(r, &b.steps) {
		return false
	}

	for _, all := range [...]*steps{addressed, target} {
		if all != nil && ((all.authorizes && !r.adoptRewrites()) || !p.run(r, all)) {
			return false
		}
	}
	return p.runDeferred(r, nil)
}

// adoptRewrites makes the next steps see the host and path that the backend
// gets. Otherwise a route could have one path authorized and request another.
func (r *request) adoptRewrites() bool {
	if len(r.plan.Host) == 0 && len(r.plan.Path) == 0 {
		return true
	}

	host := r.Authority
	path := r.message.Path()
	if len(r.plan.Host) > 0 {
		host = bytes.Clone(r.plan.Host)
	}
	if len(r.plan.Path) > 0 {
		path = bytes.Clone(r.plan.Path)
	}

	edited, err := match.Parse(r.Method, host, path, r.Headers)
	if err != nil {
		r.respond(http.StatusBadRequest, err.Error())
		return false
	}

	r.Request = edited
	r.entry = noEntry
	if r.Normalized {
		r.setPath(r.Path)
	}
	return true
}

// isClientSide reports whether a rule that forwards requests belongs to another
// namespace than the Service that the client has addressed. The Service trusts
// it no more than the client, so its filters run after the rule's.
func (r *rule) isClientSide(req *request) bool {
	if !req.conn.inMesh() || r.Closed != nil || r.Route.ID.Namespace == req.conn.service.Service.Namespace {
		return false
	}
	return r.steps.responder(req) == nil
}

// responder returns the first step that responds to the request whoever sent it.
func (all *steps) responder(r *request) *step {
	for i := range all.list {
		if s := &all.list[i]; s.respondsToAll(r) || (s.CORS != nil && r.isPreflight()) {
			return s
		}
	}
	return nil
}

// respondsToAll reports whether the step is a direct response or a redirect that
// applies to the request.
func (s *step) respondsToAll(r *request) bool {
	return s.Respond != nil || (s.Redirect != nil && !(s.Redirect.IfPlain && r.from.HTTPS))
}

// serveAnonymous serves the requests that must not be asked for credentials, and
// reports whether this is one. A password must not travel over plain HTTP just
// to earn a redirect, and browsers send preflights without credentials.
func (p *pipeline) serveAnonymous(r *request, rule *rule) bool {
	outer := p.outer != nil && p.outer.authenticates
	if !outer && !rule.steps.authenticates {
		return false
	}

	s := rule.steps.responder(r)
	switch {
	case s == nil:
		return false
	case s.Redirect != nil && s.Redirect.ToHTTPS() && !r.from.HTTPS:
		if p.outer.runAnonymous(r, nil) && !rule.isClosed(r) && rule.steps.runAnonymous(r, s) {
			r.redirect(s.Redirect)
		}
	case s.CORS != nil && outer:
		// The rule's own filters keep their order. At the latest, s responds.
		if p.outer.runAnonymous(r, nil) && !rule.isClosed(r) {
			p.run(r, &rule.steps)
		}
	default:
		return false
	}
	return true
}

// runAnonymous is run for the steps before end, without authentication and
// without the responses that it may protect. The caller must respond itself.
func (all *steps) runAnonymous(r *request, end *step) bool {
	for i := 0; all != nil && i < len(all.list) && &all.list[i] != end; i++ {
		s := &all.list[i]
		if s.perUser || r.pipeline.awaitsLaterScope(r, all, s) {
			continue
		}
		if !s.Authenticates() && !s.blocks && s.Respond == nil && s.Redirect == nil {
			s.apply(r)
			if r.plan.Status != 0 {
				return false
			}
		}
	}
	return true
}

// noEntry stands in for the match of a request that has none.
var noEntry = &match.Entry{
	Rule:  &match.Rule{Rule: &routing.Rule{}, Route: &match.Route{Route: &routing.Route{}}},
	Match: &routing.Match{},
}

// filtersMissing is the reason while a rule has arrived before its Service's row.
const filtersMissing = "access control not loaded"

// admitsSide reports whether a Service port's filters admit one of the proxy's own
// requests, such as a mirror's. It counts as the client's. Nobody could answer a
// challenge to it, so authentication rejects it, unless the Service's own filter
// sends it or the client's request has passed the same filters.
func (p *pipeline) admitsSide(r *request, b *backend) bool {
	all := r.conn.f.serviceSteps(b.ServicePort)
	if all == nil || all == p.running || (p.passedOuter && all == p.outer) || (p.passedTarget && all == p.target) {
		return true
	}

	for i := range all.list {
		s := &all.list[i]
		admits := !s.Restricts()
		switch {
		case s.Sources != nil:
			admits = s.Sources.Admits(r.from.Address)
		case s.RateLimit != nil:
			admits = r.quota.rateWait(r, s) == 0
		case s.ConnectionLimit != nil:
			admits = r.quota.exceedsOpen(r, s) == ""
		}
		if !admits {
			r.conn.f.warn("a Service's access control rejects a mirrored or authorization request",
				"service", b.ServicePort, "policy", *s.owner)
			return false
		}
	}
	return true
}
