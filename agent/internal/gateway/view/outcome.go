package view

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
	"causeway/observe/api"
)

// outcome is the predicted result of a request.
type outcome struct {
	served bool
	status int // 0 if the request is forwarded
	why    string
}

func responds(status int) string {
	return strings.TrimSpace(fmt.Sprintf("the gateway responds with %d %s", status, http.StatusText(status)))
}

func rejected(status int, format string, args ...any) *outcome {
	return &outcome{status: status, why: fmt.Sprintf(format, args...)}
}

// prediction follows a request through its filters in the proxy's order.
type prediction struct {
	denialOf func(api.GatewayBackend) denial
	// clientDenial is why the gateway's own policies deny the client, or empty.
	clientDenial string
	index        *match.Index
	from         match.Origin
	// tls is set if the gateway terminates HTTPS, and otherHost if the request's
	// Host is not the name in the handshake.
	tls, otherHost bool
	stream         bool
	preflight      bool
	// anonymous is set once a preflight has skipped an authentication.
	anonymous bool
	// checks lists what may reject the request, and cannot be evaluated here.
	checks []string
	// all has the filters of every scope. perUser is set once a limit waits for one.
	all     []routing.Filter
	perUser bool
}

func (p *prediction) dependsOn(check string) { p.checks = appendNew(p.checks, check) }

// responder returns the first of a rule's filters that responds to any client.
func (p *prediction) responder(filters []routing.Filter) *routing.Filter {
	i := slices.IndexFunc(filters, func(f routing.Filter) bool {
		return f.Respond != nil || (f.Redirect != nil && !(f.Redirect.IfPlain && p.from.HTTPS)) ||
			(f.CORS != nil && p.preflight)
	})
	if i < 0 {
		return nil
	}
	return &filters[i]
}

// anonymous returns the filters that apply to a request that is never asked for
// credentials, up to end.
func anonymous(filters []routing.Filter, end *routing.Filter) (kept []routing.Filter) {
	for i := 0; i < len(filters) && &filters[i] != end; i++ {
		if f := filters[i]; !f.Authenticates() && f.Respond == nil && f.Redirect == nil {
			kept = append(kept, f)
		}
	}
	return kept
}

func authenticates(filters []routing.Filter) bool {
	return slices.ContainsFunc(filters, func(f routing.Filter) bool { return f.Authenticates() })
}

// beforeBackends returns the outcome if the listener or the rule responds.
func (p *prediction) beforeBackends(e match.Explanation) *outcome {
	if p.clientDenial != "" && p.from.Address.IsValid() {
		return rejected(http.StatusForbidden, "%s", p.clientDenial)
	} else if p.clientDenial != "" {
		p.dependsOn("gateway's network policies")
	}

	outer := e.Listener.Filters
	rule := &routing.Rule{}
	if e.Entry != nil {
		rule = e.Entry.Rule.Rule
	}
	own := rule.Filters
	switch f := p.responder(own); {
	case p.stream:
	case e.ToHTTPS:
		outer = anonymous(outer, nil)
		own = []routing.Filter{{Redirect: routing.ToHTTPS}}
	case f == nil || (!authenticates(outer) && !authenticates(own)):
	case f.Redirect != nil && f.Redirect.ToHTTPS() && !p.from.HTTPS:
		outer, own = anonymous(outer, nil), append(anonymous(own, f), *f)
	case f.CORS != nil && authenticates(outer):
		outer = anonymous(outer, nil)
	}
	if o := p.through("listener", outer); o != nil {
		return o
	}
	if rule.Closed != nil {
		return rejected(rule.Closed.Status, "%s", rule.Closed.Reason)
	}
	return p.through("rule", own)
}

// through returns the outcome if one of a scope's filters is certain to respond.
func (p *prediction) through(scope string, filters []routing.Filter) *outcome {
	for _, f := range filters {
		switch {
		case p.stream && f.NeedsRequests():
			return rejected(http.StatusForbidden, "the %s has an access control that needs HTTP", scope)
		case f.Sources != nil && !p.from.Address.IsValid():
			p.dependsOn("source ranges")
		case f.Sources != nil && !f.Sources.Admits(p.from.Address):
			return rejected(http.StatusForbidden, "the %s's source ranges do not admit %s", scope, p.from.Address)
		case f.ServiceFilters != nil && p.index.FiltersOf(*f.ServiceFilters) == nil:
			return rejected(http.StatusServiceUnavailable, "the policy of Service %s is missing", f.ServiceFilters)
		case f.RateLimit != nil && !routing.Contains(f.RateLimit.Exempt, p.from.Address):
			if lastToSet(p.all, f) >= 0 {
				p.perUser = true
			} else {
				p.dependsOn("rate limit")
			}
		case f.ConnectionLimit != nil && !routing.Contains(f.ConnectionLimit.Exempt, p.from.Address):
			p.dependsOn("connection limit")
		case p.stream:
		case p.preflight && f.PassesPreflights():
			p.anonymous = true
		case p.anonymous && f.CORS == nil && p.responder([]routing.Filter{f}) != nil:
			return rejected(http.StatusForbidden, "a preflight without credentials passes only to a backend")
		case f.Redirect != nil && !(f.Redirect.IfPlain && p.from.HTTPS):
			return &outcome{served: true, status: f.Redirect.Status}
		case f.CORS != nil && p.preflight:
			return &outcome{true, http.StatusNoContent, "a CORS preflight"}
		case f.Respond != nil && f.Respond.Closed != "":
			return rejected(f.Respond.Status, "%s", f.Respond.Closed)
		case f.Respond != nil:
			status := f.Respond.Status
			return &outcome{status < http.StatusBadRequest, status, "the " + scope + "'s direct response"}
		case f.ClientCertificate != nil && !p.tls:
			return rejected(http.StatusForbidden, "the %s verifies client certificates, which needs HTTPS", scope)
		case f.ClientCertificate != nil && p.otherHost:
			return rejected(http.StatusMisdirectedRequest,
				"the %s verifies client certificates, so Host must be the URL's host", scope)
		case f.ClientCertificate != nil:
			p.dependsOn("client certificate check")
		case f.BasicAuth != nil:
			p.dependsOn("password check")
		case f.JWT != nil:
			p.dependsOn("JWT validation")
		case f.Authenticates():
			p.dependsOn("external authorization")
		case f == routing.Filter{}:
			return rejected(http.StatusInternalServerError, "the %s has an unknown filter", scope)
		}
	}
	return nil
}

// serviceFilters returns the filters of a Service port in the proxy's order.
func serviceFilters(x *match.Index, port routing.ServicePort) (all []routing.Filter) {
	if s := x.FiltersOf(port); s != nil {
		for _, row := range s.Rows {
			all = append(all, row.Filters...)
		}
	}
	return all
}

// atBackend returns the outcome if a backend's or its Service's filters respond.
func (p *prediction) atBackend(b routing.Backend) *outcome {
	if o := p.through("backend", b.Filters); o != nil {
		return o
	}
	return p.through("Service", serviceFilters(p.index, b.ServicePort))
}

// atBackends predicts the result of a request that has passed its rule's filters.
// shown describes each backend.
func (p *prediction) atBackends(backends []routing.Backend, shown []api.GatewayBackend) *outcome {
	var total, valid, passed, reachable, filtered int64
	var response *outcome
	var withheld []string
	for i, b := range backends {
		weight := int64(b.Weight)
		total += weight
		if weight <= 0 || b.Invalid != "" {
			continue
		}
		valid += weight
		if o := p.atBackend(b); o != nil {
			filtered += weight
			response = o
			continue
		}
		switch d := p.denialOf(shown[i]); {
		case d.all && d.byEgress:
			filtered, response = filtered+weight, rejected(http.StatusForbidden,
				"gateways may not connect to %s: %s. %s", b.Service, d.why, gateway.AllowBackends)
			continue
		case d.all:
			filtered, response = filtered+weight, rejected(http.StatusServiceUnavailable,
				"gateways cannot reach %s: %s. %s", b.Service, d.why, gateway.AllowGateways)
			continue
		case d.why != "":
			withheld = appendNew(withheld, "gateways cannot reach some endpoints of "+b.Service.String()+": "+d.why)
		case d.unknown:
			p.dependsOn("backends' network policies")
		}
		withheld = appendNew(withheld, shown[i].Withheld...)
		passed += weight
		if len(shown[i].Clusters) > 0 || b.External != "" {
			reachable += weight
		}
	}
	percent := func(weight int64) float64 { return 100 * float64(weight) / float64(total) }
	switch {
	case valid == 0:
		return rejected(http.StatusInternalServerError, "the rule has no valid backend with a weight")
	case passed == 0:
		return response
	case reachable == 0 && len(withheld) > 0:
		return rejected(http.StatusServiceUnavailable, "%s", strings.Join(withheld, "; "))
	case reachable == 0:
		return rejected(http.StatusServiceUnavailable, "no backend has an endpoint")
	}
	var but phrases
	failing := total - reachable - filtered
	but.add(failing > 0, "%.3g%% fail because theirs is invalid or has no endpoint", percent(failing))
	if filtered > 0 {
		but.add(true, "for %.3g%% %s", percent(filtered), p.words(response))
	}
	return &outcome{served: true, why: strings.Join(append(but, withheld...), ", and ")}
}

// words describes an outcome that is not a forwarded request.
func (p *prediction) words(o *outcome) string {
	text := responds(o.status)
	if p.stream {
		text = "the connection is closed"
	}
	if o.why != "" {
		text += ": " + o.why
	}
	return text
}

// conclude fills in an answer. It names the checks that the outcome assumes to pass.
func (p *prediction) conclude(a *api.GatewayAnswer, o *outcome) {
	if p.perUser && !p.anonymous {
		p.dependsOn("per-user rate limit")
	}
	a.Served = o.served
	a.Status = o.status
	a.Checks = p.checks
	if p.stream {
		a.Status = 0
	}
	condition := strings.Join(p.checks, ", the ")
	if i := strings.LastIndex(condition, ", "); i >= 0 {
		condition = condition[:i] + " and " + condition[i+2:]
	}
	a.Outcome = "forwarded to a backend"
	if o.status != 0 {
		a.Outcome = p.words(o)
	} else if o.why != "" {
		a.Outcome += ", but " + o.why
	}
	if condition != "" {
		a.Outcome = "if it passes the " + condition + ", " + a.Outcome
	}
}
