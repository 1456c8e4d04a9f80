package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

var (
	errIncompatible     = errors.New("cannot be combined")
	errUnresolvedFilter = errors.New("a filter's reference cannot be resolved")
)

// filters translates the filters of a rule, or of one of its backends.
func (b *routeBuilder) filters(specs []gatewayv1.HTTPRouteFilter, matches []routing.Match) (out []routing.Filter, first error) {
	seen := map[gatewayv1.HTTPRouteFilterType]bool{}
	for _, spec := range specs {
		steps, err := b.filter(spec, matches)
		repeatable := spec.Type == gatewayv1.HTTPRouteFilterRequestMirror || spec.Type == gatewayv1.HTTPRouteFilterExtensionRef
		if err == nil && seen[spec.Type] && !repeatable {
			err = fmt.Errorf("two of them %w", errIncompatible)
		}
		if err != nil && first == nil {
			first = fmt.Errorf("filter %.32s: %w", spec.Type, err)
		}
		seen[spec.Type] = true
		out = append(out, steps...)
	}
	if seen[gatewayv1.HTTPRouteFilterRequestRedirect] && seen[gatewayv1.HTTPRouteFilterURLRewrite] {
		first = cmp.Or(first, fmt.Errorf("RequestRedirect and URLRewrite %w", errIncompatible))
	}
	return out, first
}

func (b *routeBuilder) filter(f gatewayv1.HTTPRouteFilter, matches []routing.Match) ([]routing.Filter, error) {
	settings := 0
	for _, set := range []bool{
		f.RequestHeaderModifier != nil, f.ResponseHeaderModifier != nil, f.RequestMirror != nil, f.RequestRedirect != nil,
		f.URLRewrite != nil, f.CORS != nil, f.ExternalAuth != nil, f.ExtensionRef != nil,
	} {
		if set {
			settings++
		}
	}
	var step routing.Filter
	var err error
	switch {
	case settings > 1:
		err = errors.New("it has the settings of several types")
	case f.Type == gatewayv1.HTTPRouteFilterRequestHeaderModifier && f.RequestHeaderModifier != nil:
		return requestHeaders(*f.RequestHeaderModifier)
	case f.Type == gatewayv1.HTTPRouteFilterResponseHeaderModifier && f.ResponseHeaderModifier != nil:
		step.ResponseHeaders, err = headerEdit(*f.ResponseHeaderModifier)
	case f.Type == gatewayv1.HTTPRouteFilterRequestRedirect && f.RequestRedirect != nil:
		step.Redirect, err = redirect(f.RequestRedirect, matches)
	case f.Type == gatewayv1.HTTPRouteFilterURLRewrite && f.URLRewrite != nil:
		step.Rewrite = &routing.Rewrite{}
		step.Rewrite.Hostname, step.Rewrite.Path, err = newTarget(f.URLRewrite.Hostname, f.URLRewrite.Path, matches)
	case f.Type == gatewayv1.HTTPRouteFilterRequestMirror && f.RequestMirror != nil:
		return b.mirror(f.RequestMirror)
	case f.Type == gatewayv1.HTTPRouteFilterCORS && f.CORS != nil:
		step.CORS, err = cors(f.CORS)
	case f.Type == gatewayv1.HTTPRouteFilterExternalAuth && f.ExternalAuth != nil:
		step.ExternalAuth, err = b.externalAuth(f.ExternalAuth)
	case f.Type == gatewayv1.HTTPRouteFilterExtensionRef && f.ExtensionRef != nil:
		return b.extensionRef(f.ExtensionRef)
	default:
		err = errors.New("the type is unknown, or its settings are missing")
	}
	return []routing.Filter{step}, err
}

// requestHeaders turns setting Host into a rewrite, since it is not a header in HTTP/2.
func requestHeaders(spec gatewayv1.HTTPHeaderFilter) (steps []routing.Filter, err error) {
	isHost := func(h gatewayv1.HTTPHeader) bool { return strings.EqualFold(string(h.Name), "host") }
	if i := slices.IndexFunc(spec.Set, isHost); i >= 0 {
		host := spec.Set[i].Value
		if host == "" || !httpguts.ValidHostHeader(host) {
			return nil, fmt.Errorf("%.128q is not a valid Host", host)
		}
		steps = append(steps, routing.Filter{Rewrite: &routing.Rewrite{Hostname: host}})
		spec.Set = slices.DeleteFunc(slices.Clone(spec.Set), isHost)
	}
	edit, err := headerEdit(spec)
	if len(spec.Set)+len(spec.Add)+len(spec.Remove) > 0 {
		steps = append(steps, routing.Filter{RequestHeaders: edit})
	}
	return steps, err
}

func headerEdit(spec gatewayv1.HTTPHeaderFilter) (edit *routing.HeaderEdit, first error) {
	headers := func(specs []gatewayv1.HTTPHeader) (out []routing.Header) {
		for _, h := range specs {
			first = cmp.Or(first, checkHeaderEdit(string(h.Name), h.Value))
			// Gateway API ignores all but the first entry of a name.
			if !slices.ContainsFunc(out, func(o routing.Header) bool { return strings.EqualFold(o.Name, string(h.Name)) }) {
				// HTTP/2 forbids whitespace around a value.
				out = append(out, routing.Header{Name: string(h.Name), Value: strings.Trim(h.Value, " \t")})
			}
		}
		return out
	}
	edit = &routing.HeaderEdit{Set: headers(spec.Set), Add: headers(spec.Add)}
	for _, name := range spec.Remove {
		first = cmp.Or(first, checkHeaderEdit(name, ""))
		edit.Remove = append(edit.Remove, name)
	}
	return edit, first
}

// newTarget validates the host and path of a redirect or rewrite.
func newTarget(host *gatewayv1.PreciseHostname, spec *gatewayv1.HTTPPathModifier, matches []routing.Match) (name string, path *routing.PathEdit, err error) {
	name = string(valueOr(host, ""))
	if host != nil {
		// Unlike a route's hostname, this may be an IPv4 address.
		if _, notAddress := parseAddress(name); notAddress != nil || strings.ContainsAny(name, ": \t\r\n") {
			err = checkHostname(name, false)
		}
	}
	switch {
	case spec == nil || err != nil:
	case spec.Type == gatewayv1.FullPathHTTPPathModifier && spec.ReplaceFullPath != nil && spec.ReplacePrefixMatch == nil:
		path = &routing.PathEdit{Value: cmp.Or(*spec.ReplaceFullPath, "/")}
		err = checkPath(path.Value)
	case spec.Type == gatewayv1.PrefixMatchHTTPPathModifier && spec.ReplacePrefixMatch != nil && spec.ReplaceFullPath == nil:
		path = &routing.PathEdit{Value: cmp.Or(*spec.ReplacePrefixMatch, "/"), Prefix: true}
		err = checkPath(path.Value)
		if slices.ContainsFunc(matches, func(m routing.Match) bool { return m.PathType != routing.Prefix }) {
			err = errors.New("ReplacePrefixMatch needs a match of type PathPrefix")
		}
	default:
		err = errors.New("path needs type ReplaceFullPath or ReplacePrefixMatch, and only that type's value")
	}
	return name, path, err
}

func redirect(spec *gatewayv1.HTTPRequestRedirectFilter, matches []routing.Match) (out *routing.Redirect, err error) {
	out = &routing.Redirect{Status: valueOr(spec.StatusCode, http.StatusFound), Scheme: valueOr(spec.Scheme, ""), Port: uint16(valueOr(spec.Port, 0))}
	switch {
	case !slices.Contains([]int{301, 302, 303, 307, 308}, out.Status):
		return nil, fmt.Errorf("statusCode %d is not 301, 302, 303, 307 or 308", out.Status)
	case spec.Scheme != nil && out.Scheme != "http" && out.Scheme != "https":
		return nil, fmt.Errorf("scheme %.32q is not http or https", out.Scheme)
	case spec.Port != nil && (*spec.Port < 1 || *spec.Port > 65535):
		return nil, fmt.Errorf("port %d is not from 1 to 65535", *spec.Port)
	}
	out.Hostname, out.Path, err = newTarget(spec.Hostname, spec.Path, matches)
	return out, err
}

// mirror returns no step if the backend is invalid, as Gateway API says.
func (b *routeBuilder) mirror(spec *gatewayv1.HTTPRequestMirrorFilter) ([]routing.Filter, error) {
	m := &routing.Mirror{Backend: b.backend(spec.BackendRef), Numerator: valueOr(spec.Percent, 100), Denominator: 100}
	if f := spec.Fraction; f != nil {
		m.Numerator, m.Denominator = f.Numerator, valueOr(f.Denominator, 100)
	}
	switch {
	case spec.Percent != nil && spec.Fraction != nil:
		return nil, errors.New("it has both percent and fraction")
	case m.Numerator < 0 || m.Denominator < 1 || m.Numerator > m.Denominator:
		return nil, fmt.Errorf("%d of %d is not a share of the requests", m.Numerator, m.Denominator)
	case m.Backend.Invalid != "" || m.Numerator == 0:
		return nil, nil
	}
	return []routing.Filter{{Mirror: m}}, nil
}

var originFormat = regexp.MustCompile(`^(\*|https?://(\*|(\*\.)?[a-z0-9-]+(\.[a-z0-9-]+)*)(:[0-9]{1,5})?)$`)

// defaultCORSMaxAge is the CRD's default, in seconds.
const defaultCORSMaxAge = 5

func cors(spec *gatewayv1.HTTPCORSFilter) (out *routing.CORS, first error) {
	out = &routing.CORS{Credentials: valueOr(spec.AllowCredentials, false), MaxAge: int(cmp.Or(spec.MaxAge, defaultCORSMaxAge))}
	if out.MaxAge < 0 {
		return nil, errors.New("maxAge is negative")
	}
	for _, origin := range spec.AllowOrigins {
		lower := strings.ToLower(string(origin))
		if !originFormat.MatchString(lower) {
			return nil, fmt.Errorf("origin %.128q is not * or SCHEME://HOST[:PORT]", origin)
		}
		out.Origins = append(out.Origins, lower)
	}
	for _, method := range spec.AllowMethods {
		if method != "*" && !slices.Contains(methods, string(method)) {
			return nil, fmt.Errorf("method %.32q is unknown", method)
		}
		out.Methods = append(out.Methods, string(method))
	}
	names := func(specs []gatewayv1.HTTPHeaderName) (list []string) {
		for _, name := range specs {
			first = cmp.Or(first, checkHeaderName(string(name)))
			list = append(list, string(name))
		}
		return list
	}
	out.Headers, out.Expose = names(spec.AllowHeaders), names(spec.ExposeHeaders)
	return out, first
}
