package ingress

import (
	"slices"
	"strings"

	"causeway/lb/routing"
)

// filters returns a rule's filters in nginx's order, or why the rule is closed.
func (t *translation) filters(s *settings, host string, m routing.Match) ([]routing.Filter, *routing.Closed) {
	admission := slices.Concat(filterIf(s.sources != nil, routing.Filter{Sources: s.sources}), s.limits)
	if challenge.MatchString(m.Path) {
		// A CA fetches challenges over HTTP, before the certificate exists, and
		// cannot sign in.
		return admission, nil
	}
	filters := slices.Concat(
		t.httpsFilter(s, host), s.hostFilters(), admission, s.location.early(),
		filterIf(s.cors != nil, routing.Filter{CORS: s.cors}),
		editFilter(s.location.response, true), editFilter(s.location.caching, true), editFilter(s.responseHeaders, true),
	)
	if s.redirect != nil {
		return append(filters, routing.Filter{Redirect: s.redirect}), nil
	}
	authentication, closed := t.authentication(s, host)
	if closed != nil {
		return nil, closed
	}
	rewrite := routing.Rewrite{Hostname: s.vhost}
	// ingress-nginx does not rewrite a path that equals the target.
	if s.target != nil && m.Path != "" && m.Path != s.target.Value {
		rewrite.Path = s.target
	}
	prefix := &routing.HeaderEdit{Set: []routing.Header{{Name: "X-Forwarded-Prefix", Value: s.prefix}}}
	return slices.Concat(
		filters, authentication, editFilter(s.location.request, false),
		filterIf(rewrite != routing.Rewrite{}, routing.Filter{Rewrite: &rewrite}),
		filterIf(s.prefix != "", routing.Filter{RequestHeaders: prefix}),
		filterIf(s.mirror != nil, routing.Filter{Mirror: s.mirror}),
		filterIf(s.errorPages != nil, routing.Filter{ErrorPages: s.errorPages}),
	), nil
}

func filterIf(wanted bool, f routing.Filter) []routing.Filter {
	if !wanted {
		return nil
	}
	return []routing.Filter{f}
}

// hostFilters returns the filters that ingress-nginx has in a host's server block.
func (s *settings) hostFilters() []routing.Filter {
	check := filterIf(s.clientCertificate != nil, routing.Filter{ClientCertificate: s.clientCertificate})
	return append(check, s.serverHeaders()...)
}

func (s *settings) serverHeaders() []routing.Filter {
	return slices.Concat(s.server.early(), editFilter(s.server.response, true), editFilter(s.server.caching, true))
}

// authentication returns the filters for basic and external authentication.
func (t *translation) authentication(s *settings, host string) (filters []routing.Filter, closed *routing.Closed) {
	if s.basic != nil {
		// The authorization server gets the password, but the backend does not.
		basic := *s.basic
		basic.Forward = s.location.keepsAuthorization || s.auth != nil
		filters = append(filters, routing.Filter{BasicAuth: &basic})
	}
	if s.auth == nil {
		return filters, nil
	}
	auth, closed := t.authFor(s.auth, host)
	if closed != nil {
		return nil, closed
	}
	filters = append(filters, routing.Filter{Auth: auth})
	isAuthorization := func(name string) bool { return strings.EqualFold(name, "authorization") }
	replaced := slices.ContainsFunc(auth.ResponseHeaders, isAuthorization) || s.location.fromAuth["authorization"] != ""
	if s.basic != nil && !s.location.keepsAuthorization && !replaced {
		filters = append(filters, editFilter(routing.HeaderEdit{Remove: []string{"authorization"}}, false)...)
	}
	return filters, nil
}
