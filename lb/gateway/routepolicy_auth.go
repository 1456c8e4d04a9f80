package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

func (b *policyBuilder) basicAuth(spec *routepolicy.BasicAuth) (*routing.BasicAuth, error) {
	if !httpguts.ValidHeaderFieldValue(spec.Realm) {
		return nil, errors.New("realm contains a control character")
	}
	header, err := optionalHeader("userHeader", spec.UserHeader)
	if err != nil {
		return nil, err
	}
	secret, err := b.permitted(routing.KindSecret, spec.SecretRef)
	if err != nil {
		return nil, err
	}
	users, err := b.run.refs().passwords(secret.Namespace, secret.Name, routepolicy.KeyHtpasswd, routepolicy.KeyAuth)
	realm := cmp.Or(spec.Realm, "Restricted")
	return &routing.BasicAuth{
		Users: users, Realm: realm, UserHeader: header, Forward: spec.ForwardCredentials,
		PassPreflights: spec.PassPreflights,
	}, b.unusable(err)
}

func (b *policyBuilder) jwt(spec *routepolicy.JWT) (*routing.JWT, error) {
	if len(spec.Providers) == 0 {
		return nil, errors.New("providers is empty")
	}
	out := &routing.JWT{Optional: spec.Optional, PassPreflights: spec.PassPreflights}
	for i := range spec.Providers {
		p, err := b.jwtProvider(&spec.Providers[i])
		if err != nil {
			return nil, inField(fmt.Sprintf("providers[%d]", i), err)
		}
		out.Providers = append(out.Providers, p)
	}
	return out, nil
}

func (b *policyBuilder) jwtProvider(spec *routepolicy.JWTProvider) (p routing.JWTProvider, first error) {
	p = routing.JWTProvider{
		Issuer: spec.Issuer, Audiences: spec.Audiences, Require: spec.RequireClaims, Forward: spec.ForwardToken,
		Expires: true,
	}
	switch {
	case spec.Audiences == nil:
		return p, errors.New(`audiences is missing: list this application's, or set ["*"] to accept the issuer's tokens for any other`)
	case spec.Issuer == "" || isEmptyList(spec.Audiences):
		return p, errors.New("issuer, audiences or one of them is empty")
	case slices.Contains(spec.Audiences, anyAudience):
		p.Audiences = nil
	}

	for _, claim := range slices.Sorted(maps.Keys(spec.RequireClaims)) {
		if values := spec.RequireClaims[claim]; values == nil || isEmptyList(values) {
			return p, fmt.Errorf("requireClaims: claim %.64q has no value, or an empty one", claim)
		}
	}
	for i, from := range spec.From {
		source, err := tokenSource(from)
		first = cmp.Or(first, inField(fmt.Sprintf("from[%d]", i), err))
		p.From = append(p.From, source)
	}
	for _, c := range spec.ClaimToHeaders {
		header, err := editableHeader("claimToHeaders", c.Header)
		if c.Claim == "" || p.ClaimHeaders[header] != "" {
			err = fmt.Errorf("claimToHeaders: header %.64q needs exactly one claim", c.Header)
		}
		if p.ClaimHeaders == nil {
			p.ClaimHeaders = map[string]string{}
		}
		first = cmp.Or(first, err)
		p.ClaimHeaders[header] = c.Claim
	}
	first = cmp.Or(first, inField("jwks", b.setKeys(&p, spec.JWKS)))
	return p, first
}

const anyAudience = "*"

func tokenSource(spec routepolicy.TokenSource) (routing.TokenSource, error) {
	header, err := optionalHeader("header", spec.Header)
	switch {
	case countSet(spec.Header != "", spec.Cookie != "", spec.Query != "") != 1:
		err = errors.New("exactly one of header, cookie and query must be set")
	case spec.Prefix != "" && spec.Header == "":
		err = errors.New("prefix needs a header")
	}
	return routing.TokenSource{Header: header, Prefix: spec.Prefix, Cookie: spec.Cookie, Query: spec.Query}, err
}

func countSet(fields ...bool) int {
	return len(slices.DeleteFunc(fields, func(set bool) bool { return !set }))
}

func (b *policyBuilder) setKeys(p *routing.JWTProvider, spec routepolicy.JWKS) (err error) {
	switch {
	case countSet(spec.URL != "", spec.Inline != "", spec.ConfigMapRef != nil) != 1:
		return errors.New("exactly one of url, inline and configMapRef must be set")
	case spec.URL != "":
		p.URL = spec.URL
		p.Policy = b.id
		p.Backend, p.TLS, err = b.server(spec.URL, spec.CACertificateRefs)
	case len(spec.CACertificateRefs) > 0:
		return errors.New("caCertificateRefs needs an https URL")
	case spec.Inline != "":
		p.Keys, err = inlineJWKS(spec.Inline)
	default:
		var id routing.ID
		if id, err = b.permitted(kindConfigMap, *spec.ConfigMapRef); err == nil {
			p.Keys, err = b.run.refs().jwks(id, routepolicy.KeyJWKS)
			err = b.unusable(err)
		}
	}
	return err
}

// forwardAuth does not quote its URLs in errors, because they may contain a token.
func (b *policyBuilder) forwardAuth(spec *routepolicy.ForwardAuth) (a *routing.Auth, err error) {
	a = &routing.Auth{
		URL: spec.URL, Method: spec.Method, SignIn: spec.SignInURL, ResponseHeaders: spec.ResponseHeaders,
		RelayRedirects: true,
	}
	starts := func(prefix string) bool { return strings.HasPrefix(a.SignIn, prefix) }
	switch unknown := cmp.Or(routing.UnknownVariable(a.URL), routing.UnknownVariable(a.SignIn)); {
	case unknown != "":
		return nil, fmt.Errorf("variable %.64s is unknown", unknown)
	case a.Method == http.MethodConnect, a.Method == http.MethodTrace,
		a.Method != "" && !slices.Contains(methods, a.Method):
		return nil, fmt.Errorf("method %.32q is not GET, HEAD, POST, PUT, PATCH, DELETE or OPTIONS", a.Method)
	case a.SignIn != "" && (!isVisible(a.SignIn) || !slices.ContainsFunc(signInPrefixes, starts)):
		return nil, errors.New("signInURL must be an http or https URL, or a path")
	}
	for _, name := range a.ResponseHeaders {
		if _, err := editableHeader("responseHeaders", name); err != nil {
			return nil, err
		}
	}
	a.Backend, a.TLS, err = b.server(a.URL, spec.CACertificateRefs)
	return a, err
}

var signInPrefixes = []string{"http://", "https://", "$scheme://", "/"}

func isVisible(text string) bool {
	return !strings.ContainsFunc(text, func(c rune) bool { return c <= ' ' || c >= 0x7f })
}
