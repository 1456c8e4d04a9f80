package filter

import (
	"net/http"
	"slices"
	"strings"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/extauthz"
	"causeway/lb/routing"
)

// steps is the prepared filter list of one scope: a listener, a Service port, a
// rule or a backend. A new filter needs a case in [prepareStep] if it has
// constant parts, and one in [step.apply] or [settings.apply].
type steps struct {
	list, settings []step
	// blocks is set if a step waits, which it may do only in Plan.Await.
	blocks bool
	// authenticates is set if a step asks who the client is.
	authenticates bool
	// authorizes is set if a step shows the path to an authorization server.
	authorizes bool
}

// step is a filter with its constant parts prepared.
type step struct {
	*routing.Filter
	// owner is the row that has the filter.
	owner  *routing.ID
	blocks bool
	// perUser is set for a rate limit by a header that authentication may have set.
	perUser bool

	edits        []exchange.Edit
	cors         *cors
	trust        *trust
	jwt          *jwtAuth
	forwardAuth  *forwardAuth
	externalAuth *externalAuth
	// backend receives a mirror's or an authorization request.
	backend *backend
}

func prepareSteps(owner *routing.ID, filters []routing.Filter) (all steps) {
	all.add(owner, filters)
	return all
}

// add appends a row's filters. Its response header edits go first, so that they
// also apply to a redirect that is listed before them. Its settings yield to
// those of the rows that were added earlier.
func (all *steps) add(owner *routing.ID, filters []routing.Filter) {
	var first, rest, settings []step
	for i := range filters {
		s := step{Filter: &filters[i], owner: owner}
		prepareStep(&s)
		if s.backend != nil {
			s.backend.route = owner
		}
		all.blocks, all.authenticates = all.blocks || s.blocks, all.authenticates || s.Authenticates()
		all.authorizes = all.authorizes || s.AsksAuthorizer()
		switch {
		case s.IsSetting():
			settings = append(settings, s)
		case s.ResponseHeaders != nil:
			first = append(first, s)
		default:
			rest = append(rest, s)
		}
	}

	all.list = slices.Concat(all.list, first, rest)
	all.settings = append(settings, all.settings...)
	all.orderUserLimits()
}

func prepareStep(s *step) {
	switch {
	case s.ResponseHeaders != nil:
		s.edits = editsOf(s.ResponseHeaders)
	case s.RequestHeaders != nil:
		s.edits = editsOf(s.RequestHeaders)
	case s.CORS != nil:
		s.cors = newCORS(s.CORS)
	case s.RateLimit != nil:
		s.edits = editsOf(&routing.HeaderEdit{Add: s.RateLimit.ResponseHeaders})
	case s.ClientCertificate != nil:
		s.trust = newTrust(s.ClientCertificate)
	case s.Mirror != nil:
		s.backend = &backend{Backend: &s.Mirror.Backend}
	case s.ExternalAuth != nil:
		s.blocks = true
		s.backend = &backend{Backend: &s.ExternalAuth.Backend}
		s.externalAuth = &externalAuth{s.ExternalAuth, s.owner, s.backend, extauthz.New(s.ExternalAuth)}
	case s.BasicAuth != nil:
		s.blocks = true
	case s.JWT != nil:
		s.blocks, s.jwt = true, &jwtAuth{newProviders(s.JWT), s.JWT.Optional, s.JWT.PassPreflights}
	case s.Auth != nil:
		s.blocks = true
		s.forwardAuth = &forwardAuth{Auth: s.Auth, owner: s.owner}
		if s.Auth.Backend != nil {
			s.backend = &backend{Backend: s.Auth.Backend}
			s.forwardAuth.backend = s.backend
		} else if s.Auth.TLS != nil {
			s.forwardAuth.server = newExternalTransport(s.Auth.TLS)
		}
	}
}

func editsOf(h *routing.HeaderEdit) (edits []exchange.Edit) {
	for _, name := range h.Remove {
		edits = append(edits, exchange.Edit{Op: exchange.Remove, Name: strings.ToLower(name)})
	}

	for _, s := range h.IfPresent {
		edits = append(edits, exchange.Edit{Op: exchange.SetIfPresent, Name: strings.ToLower(s.Name), Value: s.Value})
	}

	for _, a := range h.IfAbsent {
		edits = append(edits, exchange.Edit{Op: exchange.AddIfAbsent, Name: strings.ToLower(a.Name), Value: a.Value})
	}

	for _, s := range h.Set {
		edits = append(edits, exchange.Edit{Op: exchange.Set, Name: strings.ToLower(s.Name), Value: s.Value})
	}

	for _, a := range h.Add {
		edits = append(edits, exchange.Edit{Op: exchange.Add, Name: strings.ToLower(a.Name), Value: a.Value})
	}
	return edits
}

// run applies steps until one responds, and reports whether none has. all may
// be nil.
func (p *pipeline) run(r *request, all *steps) bool {
	if all == nil {
		return true
	}

	p.running = all
	for i := range all.list {
		s := &all.list[i]
		if s.blocks && !r.mayBlock {
			p.restart = true // A row has changed since route looked ahead.
			return false
		}
		switch {
		case p.anonymous && s.perUser:
		case p.anonymous && s.respondsToAll(r):
			r.respond(http.StatusForbidden, "not authorized") // Preflights pass only to backends.
		case p.awaitsLaterScope(r, all, s):
			p.deferred = append(p.deferred, s)
		default:
			s.apply(r)
		}
		if !p.runDeferred(r, s) {
			return false
		}
	}

	if !p.anonymous {
		p.passedOuter = p.passedOuter || all == p.outer
		p.passedTarget = all == p.target
	}
	return true
}

// apply is a switch, because a function value would move r to the heap.
func (s *step) apply(r *request) {
	if s.AsksAuthorizer() {
		r.unmerged = nil // The backend must get the path that is authorized.
	}

	switch {
	case s.RequestHeaders != nil:
		r.plan.Request = append(r.plan.Request, s.editsFor(r, s.RequestHeaders)...)
		if s.RequestHeaders.Conditional() {
			message := r.message
			exchange.Resolve(r.plan.Request, func(name string) bool {
				return message.Field(name) != nil
			})
		}
	case s.ResponseHeaders != nil && s.ResponseHeaders.IfSuccessful:
		r.plan.IfSuccessful = append(r.plan.IfSuccessful, s.editsFor(r, s.ResponseHeaders)...)
	case s.ResponseHeaders != nil:
		r.plan.Response = append(r.plan.Response, s.editsFor(r, s.ResponseHeaders)...)
		r.plan.Conditional = r.plan.Conditional || s.ResponseHeaders.Conditional()
	case s.Redirect != nil:
		r.redirect(s.Redirect)
	case s.Rewrite != nil:
		r.rewrite(s.Rewrite)
	case s.CORS != nil:
		s.cors.apply(r)
	case s.Sources != nil:
		if !s.Sources.Admits(r.from.Address) {
			r.respond(http.StatusForbidden, sourceNotAllowed)
		}
	case s.RateLimit != nil:
		r.quota.limitRate(r, s)
	case s.ConnectionLimit != nil:
		r.quota.limitOpen(r, s)
	case s.ClientCertificate != nil:
		s.trust.apply(r)
	case s.ServiceFilters != nil:
		if r.conn.f.Index.FiltersOf(*s.ServiceFilters) == nil {
			r.respond(http.StatusServiceUnavailable, filtersMissing)
		}
	case s.Auth != nil:
		s.forwardAuth.apply(r)
	case s.ExternalAuth != nil:
		s.externalAuth.apply(r)
	case s.BasicAuth != nil:
		r.conn.f.passwords.authenticate(r, s.BasicAuth)
	case s.JWT != nil:
		s.jwt.apply(r)
	case s.Respond != nil:
		s.respondDirectly(r)
	case s.Mirror != nil:
		// It copies the request as it is finally sent.
	default:
		// A newer controller wrote a filter that may be an access control.
		r.respond(http.StatusInternalServerError, "unknown filter")
	}
}

const sourceNotAllowed = "source not allowed"
