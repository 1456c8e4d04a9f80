package view

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"causeway/lb/routing"
)

// describeFilters omits the values of headers, bodies and keys.
func describeFilters(filters []routing.Filter) (p phrases) {
	for _, f := range withUserLimitsInOrder(filters) {
		switch {
		case f.RequestHeaders != nil:
			p.add(true, "request headers: %s", describeEdit(f.RequestHeaders))
		case f.ResponseHeaders != nil:
			p.add(true, "response headers: %s", describeEdit(f.ResponseHeaders))
		case f.Redirect != nil:
			p = append(p, describeRedirect(f.Redirect))
		case f.Rewrite != nil:
			p.add(true, "rewrite to %s", describeTarget(f.Rewrite.Hostname, f.Rewrite.Path))
		case f.Mirror != nil:
			p.add(true, "mirror %d of %d requests to %s",
				f.Mirror.Numerator, f.Mirror.Denominator, f.Mirror.Backend.ServicePort)
		case f.CORS != nil:
			p.add(true, "CORS for %s", strings.Join(f.CORS.Origins, " "))
		case f.Sources != nil:
			p.add(len(f.Sources.Deny) > 0, "deny clients in %s", cidrs(f.Sources.Deny))
			p.add(len(f.Sources.Allow) > 0, "allow only clients in %s", cidrs(f.Sources.Allow))
		case f.RateLimit != nil:
			p = append(p, describeRateLimit(f.RateLimit))
		case f.ConnectionLimit != nil:
			l := f.ConnectionLimit
			p.add(l.Connections > 0, "limit each client to %d connections%s", l.Connections, except(l.Exempt))
			p.add(l.Requests > 0, "limit each client to %d concurrent requests%s", l.Requests, except(l.Exempt))
		case f.Respond != nil && f.Respond.Closed != "":
			p.add(true, "closed with %d: %s", f.Respond.Status, f.Respond.Closed)
		case f.Respond != nil:
			p.add(true, "respond with %d and %d bytes", f.Respond.Status, len(f.Respond.Body))
		case f.PassesPreflights():
			p = append(p, describeAuthentication(&f)+", except for CORS preflights")
		case f.Authenticates():
			p = append(p, describeAuthentication(&f))
		case f.IsSetting():
			p = append(p, describeSetting(&f)...)
		case f.ServiceFilters == nil:
			p.add(true, "a filter that this release does not know")
		}
	}
	return p
}

// of names the scope that the filters belong to.
func (p phrases) of(scope string) phrases {
	for i := range p {
		p[i] = scope + ": " + p[i]
	}
	return p
}

func except(exempt []netip.Prefix) string {
	if len(exempt) == 0 {
		return ""
	}
	return ", except " + cidrs(exempt)
}

func describeRateLimit(l *routing.RateLimit) string {
	who := "each client"
	if l.Shared {
		who = "all clients together"
	} else if l.Header != "" {
		who = "each value of " + l.Header
	}
	return fmt.Sprintf("limit %s to %d requests per %s, with a burst of %d%s",
		who, l.Requests, l.Per, l.Burst+1, except(l.Exempt)) // A row's burst omits the first request.
}

func describeAuthentication(f *routing.Filter) string {
	switch {
	case f.Auth != nil:
		return "authorize with " + withoutQuery(f.Auth.URL)
	case f.ExternalAuth != nil && f.ExternalAuth.GRPC:
		return fmt.Sprintf("authorize with %s over gRPC", f.ExternalAuth.Backend.ServicePort)
	case f.ExternalAuth != nil:
		return fmt.Sprintf("authorize with %s over HTTP", f.ExternalAuth.Backend.ServicePort)
	case f.BasicAuth != nil:
		return "require a password from " + f.BasicAuth.Users.String()
	case f.JWT != nil:
		var issuers []string
		for _, provider := range f.JWT.Providers {
			issuers = append(issuers, cmp.Or(provider.Issuer, "any issuer"))
		}
		return requirement(f.JWT.Optional) + " JWT from " + strings.Join(issuers, " or ")
	}
	c := f.ClientCertificate
	p := phrases{requirement(c.Optional || c.AnyIssuer) + " client certificate"}
	p.add(c.AnyIssuer, "from any issuer")
	p.add(c.Subject != "", "with a subject that matches %s", c.Subject)
	p.add(len(c.SANs) > 0, "for %s", strings.Join(c.SANs, " or "))
	p.add(c.CRL != "", "checked against a CRL")
	return p.String()
}

func requirement(optional bool) string {
	if optional {
		return "verify an optional"
	}
	return "require a"
}

func describeSetting(f *routing.Filter) (p phrases) {
	switch {
	case f.ErrorPages != nil:
		var statuses []int
		for _, page := range f.ErrorPages.Pages {
			statuses = appendNew(statuses, page.Statuses...)
		}
		p.add(true, "error pages for %s", cmp.Or(strings.Trim(fmt.Sprint(statuses), "[]"), "no status"))
	case f.Transfer != nil:
		p.add(f.Transfer.MaxBody > 0, "request body up to %d bytes", f.Transfer.MaxBody)
		p.add(f.Transfer.MinRate > 0, "transfer at least %d bytes per second", f.Transfer.MinRate)
	case f.HSTS != nil:
		p.add(true, "HSTS %s", cmp.Or(f.HSTS.Value, "off"))
	case f.RequestID != nil:
		p.add(true, "request ID in %s", cmp.Or(f.RequestID.Header, "x-request-id"))
	case f.Compression != nil:
		p.add(true, "compression %s", cmp.Or(strings.Join(f.Compression.Encodings, " or "), "off"))
	}
	return p
}
