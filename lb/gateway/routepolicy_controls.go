package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// controls returns a policy's access controls in the order of [controlRank], or
// the first error.
func (b *policyBuilder) controls(spec *routepolicy.Spec) (all []routing.Filter, first error) {
	add := func(field string, present bool, build func(f *routing.Filter) error) {
		if present {
			var f routing.Filter
			first = cmp.Or(first, inField(field, build(&f)))
			all = append(all, f)
		}
	}
	add("sourceRanges", spec.SourceRanges != nil, func(f *routing.Filter) (err error) {
		f.Sources, err = sourceRanges(spec.SourceRanges)
		return err
	})
	for i, limit := range spec.RateLimits {
		add(fmt.Sprintf("rateLimits[%d]", i), true, func(f *routing.Filter) (err error) {
			f.RateLimit, err = rateLimit(limit, fmt.Sprintf("%s %d", b.id, i))
			return err
		})
	}
	add("connectionLimit", spec.ConnectionLimit != nil, func(f *routing.Filter) (err error) {
		f.ConnectionLimit, err = connectionLimit(spec.ConnectionLimit, b.id.String())
		return err
	})
	add("clientCertificate", spec.ClientCertificate != nil, func(f *routing.Filter) (err error) {
		f.ClientCertificate, err = b.clientCertificate(spec.ClientCertificate)
		return err
	})
	add("basicAuth", spec.BasicAuth != nil, func(f *routing.Filter) (err error) {
		f.BasicAuth, err = b.basicAuth(spec.BasicAuth)
		return err
	})
	add("jwt", spec.JWT != nil, func(f *routing.Filter) (err error) {
		f.JWT, err = b.jwt(spec.JWT)
		return err
	})
	add("forwardAuth", spec.ForwardAuth != nil, func(f *routing.Filter) (err error) {
		f.Auth, err = b.forwardAuth(spec.ForwardAuth)
		return err
	})
	add("externalAuth", spec.ExternalAuth != nil, func(f *routing.Filter) (err error) {
		f.ExternalAuth, err = b.externalAuth(spec.ExternalAuth)
		return err
	})
	add("directResponse", spec.DirectResponse != nil, func(f *routing.Filter) (err error) {
		f.Respond, err = b.directResponse(spec.DirectResponse)
		return err
	})
	if first != nil {
		return nil, first
	}
	return all, nil
}

// controlRank orders the access controls of several policies. The cheap checks
// come first, so that limits also protect the authentication. The proxy delays
// a limit by a header that authentication sets.
func controlRank(f routing.Filter) int {
	return slices.Index([]bool{
		f.Sources != nil, f.RateLimit != nil, f.ConnectionLimit != nil, f.ClientCertificate != nil,
		f.BasicAuth != nil, f.JWT != nil, f.Auth != nil, f.ExternalAuth != nil, true,
	}, true)
}

func sourceRanges(spec *routepolicy.SourceRanges) (*routing.Sources, error) {
	allow, badAllow := policyCIDRs("allow", spec.Allow)
	deny, badDeny := policyCIDRs("deny", spec.Deny)
	// An empty list in a row admits everybody, which its author cannot have meant.
	if len(spec.Allow) == 0 && (spec.Allow != nil || len(spec.Deny) == 0) {
		return nil, errors.New("allow is empty")
	}
	return &routing.Sources{Allow: allow, Deny: deny}, cmp.Or(badAllow, badDeny)
}

func policyCIDRs(field string, texts []string) (all []netip.Prefix, err error) {
	for _, text := range texts {
		p, err := netip.ParsePrefix(text)
		if a, notOne := netip.ParseAddr(text); notOne == nil && a.Zone() == "" {
			p, err = a.Prefix(a.BitLen())
		}
		if err != nil || p.Addr().Is4In6() {
			return nil, fmt.Errorf("%s: %.64q is not a CIDR or an IP address", field, text)
		}
		all = append(all, p.Masked())
	}
	return all, nil
}

func rateLimit(spec routepolicy.RateLimit, bucket string) (*routing.RateLimit, error) {
	size := valueOr(spec.Burst, spec.Requests)
	per, badPeriod := positiveDuration("per", spec.Per, time.Second)
	exempt, badExempt := policyCIDRs("exempt", spec.Exempt)
	status, badStatus := errorStatus("status", spec.Status, http.StatusTooManyRequests)
	header, badHeader := optionalHeader("header", spec.Header)
	switch {
	case spec.Requests < 1 || size < 1:
		return nil, errors.New("requests and burst must be at least 1")
	case !slices.Contains([]string{"", "Client", "Header", "All"}, spec.By):
		return nil, fmt.Errorf("by %.32q is not Client, Header or All", spec.By)
	case (spec.By == "Header") != (spec.Header != ""):
		return nil, errors.New("header must be set if, and only if, by is Header")
	}
	// A row's burst does not count the first request.
	return &routing.RateLimit{
		Requests: int(spec.Requests), Per: per, Burst: int(size) - 1, Status: status, Exempt: exempt,
		Bucket: bucket, Shared: spec.By == "All", Header: header,
	}, cmp.Or(badPeriod, badExempt, badStatus, badHeader)
}

func connectionLimit(spec *routepolicy.ConnectionLimit, bucket string) (*routing.ConnectionLimit, error) {
	if spec.Connections < 0 || spec.Requests < 0 || (spec.Connections == 0 && spec.Requests == 0) {
		return nil, errors.New("connections or requests must be set, to at least 1")
	}
	exempt, badExempt := policyCIDRs("exempt", spec.Exempt)
	status, badStatus := errorStatus("status", spec.Status, http.StatusTooManyRequests)
	return &routing.ConnectionLimit{
		Connections: int(spec.Connections), Requests: int(spec.Requests), Status: status, Exempt: exempt, Bucket: bucket,
	}, cmp.Or(badExempt, badStatus)
}

func (b *policyBuilder) clientCertificate(spec *routepolicy.ClientCertificate) (*routing.ClientCertificate, error) {
	switch {
	case len(spec.CACertificateRefs) == 0:
		return nil, errors.New("caCertificateRefs is empty")
	case valueOr(spec.MaxDepth, 0) < 0:
		return nil, errors.New("maxDepth is negative")
	case isEmptyList(spec.SubjectAltNames):
		return nil, errors.New("subjectAltNames is empty, or has an empty name")
	}
	c := &routing.ClientCertificate{
		Depth: spec.MaxDepth, Optional: spec.Optional, Subject: spec.Subject, SANs: spec.SubjectAltNames,
	}
	var err error
	if c.CAs, err = b.cas(spec.CACertificateRefs); err == nil {
		c.CRL, err = b.crls(spec.CACertificateRefs)
	}
	return c, cmp.Or(err, inField("subject", checkRegex(c.Subject)))
}

// isEmptyList reports whether a list of accepted values is set, but says nothing.
// In a row, it would accept any value.
func isEmptyList(values []string) bool {
	return (values != nil && len(values) == 0) || slices.Contains(values, "")
}

func (b *policyBuilder) directResponse(spec *routepolicy.DirectResponse) (*routing.Respond, error) {
	if spec.Status < 200 || spec.Status > 599 {
		return nil, fmt.Errorf("status %d is not from 200 to 599", spec.Status)
	}
	body, contentType, err := b.page(spec.Page)
	bodiless := []int{http.StatusNoContent, http.StatusResetContent, http.StatusNotModified}
	if body != "" && slices.Contains(bodiless, spec.Status) {
		return nil, fmt.Errorf("status %d cannot have a body", spec.Status)
	}
	return &routing.Respond{Status: spec.Status, ContentType: contentType, Body: body}, err
}

func positiveDuration(field, text string, otherwise time.Duration) (time.Duration, error) {
	if text == "" {
		return otherwise, nil
	}
	d, err := parseGatewayDuration(field, new(gatewayv1.Duration(text)))
	if err == nil && *d == 0 {
		err = fmt.Errorf("%s is 0", field)
	}
	return valueOr(d, 0), err
}

func errorStatus(field string, status, otherwise int) (int, error) {
	if status != 0 && (status < 400 || status > 599) {
		return 0, fmt.Errorf("%s %d is not from 400 to 599", field, status)
	}
	return cmp.Or(status, otherwise), nil
}

// editableHeader returns the name of a header that a filter may set, in lower case.
func editableHeader(field, name string) (string, error) {
	return strings.ToLower(name), inField(field, checkHeaderEdit(name, ""))
}

func optionalHeader(field, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	return editableHeader(field, name)
}
