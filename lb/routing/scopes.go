package routing

import (
	"slices"
	"strings"
)

// OnlyFilters reports whether the row holds filters of Service ports and no rules.
// Both proxies need such a row, since both send requests to Services.
func (r *Route) OnlyFilters() bool { return len(r.Rules) == 0 && len(r.Filters) > 0 }

// FilteredPorts returns the Service ports that the row's Filters belong to.
func (r *Route) FilteredPorts() (ports []ServicePort) {
	for _, p := range r.Parents {
		if len(r.Filters) > 0 && p.Service != (ServicePort{}) {
			ports = append(ports, p.Service)
		}
	}
	return ports
}

// Restricts reports whether the listener has an access control.
func (l *Listener) Restricts() bool { return anyRestricts(l.Filters) }

func anyRestricts(filters []Filter) bool {
	return slices.ContainsFunc(filters, func(f Filter) bool { return f.Restricts() })
}

// Authenticates reports whether the filter asks who the client is.
func (f *Filter) Authenticates() bool {
	return f.Auth != nil || f.ExternalAuth != nil || f.BasicAuth != nil || f.JWT != nil || f.ClientCertificate != nil
}

// AnyAuthenticates reports whether one of the filters asks who the client is.
func AnyAuthenticates(filters []Filter) bool {
	return slices.ContainsFunc(filters, func(f Filter) bool { return f.Authenticates() })
}

// SetsIdentity reports whether the filter authenticates, and names a request
// header, given in lower case, as one that it sets.
func (f *Filter) SetsIdentity(header string) bool {
	same := func(name string) bool { return strings.EqualFold(name, header) }
	switch {
	case f.BasicAuth != nil:
		return same(f.BasicAuth.UserHeader)
	case f.JWT != nil:
		return slices.ContainsFunc(f.JWT.Providers, func(p JWTProvider) bool {
			return p.ClaimHeaders[header] != ""
		})
	case f.Auth != nil:
		return slices.ContainsFunc(f.Auth.ResponseHeaders, same) ||
			slices.ContainsFunc(f.Auth.RenamedHeaders, func(h Header) bool { return same(h.Name) })
	case f.ExternalAuth != nil:
		return slices.Contains(f.ExternalAuth.BackendHeaders, NameMatch{Exact, header})
	case f.ClientCertificate != nil && f.ClientCertificate.Nginx:
		return strings.HasPrefix(header, "ssl-client-")
	}
	return f.ClientCertificate != nil && header == "client-cert"
}

// MaySetIdentity is SetsIdentity, and also true for an authorization server that
// chooses the headers itself.
func (f *Filter) MaySetIdentity(header string) bool {
	if header == "" {
		return false
	}
	selects := func(m NameMatch) bool {
		return m.Type == Regex || (m.Type == StringPrefix && strings.HasPrefix(header, m.Value))
	}
	a := f.ExternalAuth
	return f.SetsIdentity(header) || (a != nil && (a.GRPC || slices.ContainsFunc(a.BackendHeaders, selects)))
}

// LimitedHeader returns the header that a rate limit counts by, or "".
func (f *Filter) LimitedHeader() string {
	if f.RateLimit == nil || f.RateLimit.Shared {
		return ""
	}
	return f.RateLimit.Header
}

// PassesPreflights reports whether the filter authenticates, except for CORS
// preflights.
func (f *Filter) PassesPreflights() bool {
	return (f.BasicAuth != nil && f.BasicAuth.PassPreflights) || (f.JWT != nil && f.JWT.PassPreflights)
}

// IsSetting reports whether the filter takes effect wherever it is listed, even
// if an earlier one responds.
func (f *Filter) IsSetting() bool {
	return f.ErrorPages != nil || f.Transfer != nil || f.HSTS != nil || f.RequestID != nil || f.Compression != nil
}

// NeedsRequests reports whether the filter is an access control that cannot be
// applied to a TCP or TLS connection, which it then rejects.
func (f *Filter) NeedsRequests() bool {
	return f.Restricts() && f.Sources == nil && f.ConnectionLimit == nil
}

// ToHTTPS reports whether the redirect sends clients to an https URL.
func (r *Redirect) ToHTTPS() bool {
	return (r.URL == "" && r.Scheme == "https") || (len(r.URL) > 8 && r.URL[:8] == "https://")
}
