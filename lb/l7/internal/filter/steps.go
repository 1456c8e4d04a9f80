package filter

import (
	"net/http"
	"slices"
	"strings"

	"causeway/internal/routing"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/extauthz"
)

// steps is the prepared filter list of one scope: a listener, a Service port, a
// rule or a backend. A new filter needs a case in [prepareStep] if it has
// constant parts, and one in [request.apply] or [request.applySetting].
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

	edits []exchange.Edit
	cors  *cors
	trust *trust
	// backend receives a mirror's or an authorization request.
	backend *backend
	// server reaches an external authorization server with its own TLS settings.
	server     *http.Transport
	authorizer *extauthz.Client
	providers  []provider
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
		if prepareStep(&s); s.backend != nil {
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
	all.list, all.settings = slices.Concat(all.list, first, rest), append(settings, all.settings...)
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
		s.blocks, s.authorizer = true, extauthz.New(s.ExternalAuth)
		s.backend = &backend{Backend: &s.ExternalAuth.Backend}
	case s.BasicAuth != nil:
		s.blocks = true
	case s.JWT != nil:
		s.blocks, s.providers = true, newProviders(s.JWT)
	case s.Auth != nil:
		if s.blocks = true; s.Auth.Backend != nil {
			s.backend = &backend{Backend: s.Auth.Backend}
		} else if s.Auth.TLS != nil {
			s.server = newExternalTransport(s.Auth.TLS)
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
func (r *request) run(all *steps) bool {
	if all == nil {
		return true
	}
	r.running = all
	for i := range all.list {
		s := &all.list[i]
		if s.blocks && !r.mayBlock {
			r.restart = true // A row has changed since route looked ahead.
			return false
		}
		if r.apply(s); r.plan.Status != 0 {
			return false
		}
	}
	r.passedOuter, r.passedTarget = r.passedOuter || all == r.outer, all == r.target
	return true
}

// apply is a switch, because a function value would move r to the heap.
func (r *request) apply(s *step) {
	if s.AsksAuthorizer() {
		r.unmerged = nil // The backend must get the path that is authorized.
	}
	switch {
	case s.RequestHeaders != nil:
		r.plan.Request = append(r.plan.Request, r.editsFor(s, s.RequestHeaders)...)
		if s.RequestHeaders.Conditional() {
			message := r.message
			exchange.Resolve(r.plan.Request, func(name string) bool { return message.Field(name) != nil })
		}
	case s.ResponseHeaders != nil:
		r.plan.Response = append(r.plan.Response, r.editsFor(s, s.ResponseHeaders)...)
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
		r.limit(s)
	case s.ConnectionLimit != nil:
		r.limitOpen(s)
	case s.ClientCertificate != nil:
		r.verifyCertificate(s.trust)
	case s.ServiceFilters != nil:
		if r.conn.f.Index.FiltersOf(*s.ServiceFilters) == nil {
			r.respond(http.StatusServiceUnavailable, filtersMissing)
		}
	case s.Auth != nil:
		r.authorize(s)
	case s.ExternalAuth != nil:
		r.externalAuth(s)
	case s.BasicAuth != nil:
		r.basicAuth(s.BasicAuth)
	case s.JWT != nil:
		r.verifyJWT(s)
	case s.Respond != nil:
		r.respondDirectly(s)
	case s.Mirror != nil:
		// It copies the request as it is finally sent.
	default:
		// A newer controller wrote a filter that may be an access control.
		r.respond(http.StatusInternalServerError, "unknown filter")
	}
}

// applySetting is called before any step runs, for the settings of all scopes
// from the least specific to the most. Each must replace what an earlier one of
// its type has set. It may be called for all again once the backend is known.
func (r *request) applySetting(s *step) {
	switch {
	case s.HSTS != nil:
		r.hsts = s.HSTS
	case s.RequestID != nil:
		r.requestID = s.RequestID
	default:
		r.applyBodyFilter(s.Filter)
	}
}

const sourceNotAllowed = "source not allowed"
