package filter

import (
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
	"causeway/lb/routing/credentials"
)

const (
	// maxToken limits a token's size in bytes, and maxTokens their number.
	maxToken  = 16 << 10
	maxTokens = 4
	// clockSkew is how far the issuer's clock may differ from the node's.
	clockSkew = 30 * time.Second
)

// algorithms has no HMAC, whose key a client could take from a public JWKS.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512,
	jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// A client gets these texts, so they must not depend on the token.
var (
	errTokenMalformed = errors.New("the token is malformed or has an unsupported algorithm")
	errTokenIssuer    = errors.New("the token has an unknown issuer")
	errTokenSignature = errors.New("the token has an invalid signature")
	errTokenAudience  = errors.New("the token is for another audience")
	errTokenExpired   = errors.New("the token has expired")
	errTokenEndless   = errors.New("the token has no expiry time")
	errTokenEarly     = errors.New("the token is not valid yet")
	errTokenClaims    = errors.New("the token lacks a required claim")
	errTooManyTokens  = errors.New("the request has too many tokens")
	errNoKeys         = errors.New("JWKS unavailable")
)

// jwtAuth is a prepared [routing.JWT].
type jwtAuth struct {
	providers                []provider
	optional, passPreflights bool
}

// provider is a prepared [routing.JWTProvider].
type provider struct {
	*routing.JWTProvider
	from []routing.TokenSource
	// keys are those of Keys. Otherwise they are fetched, from backend if it is set.
	keys    []jose.JSONWebKey
	backend *backend
	digest  string // of all that determines the fetched keys
}

func newProviders(config *routing.JWT) []provider {
	all := make([]provider, len(config.Providers))
	for i := range all {
		p := &all[i]
		p.JWTProvider = &config.Providers[i]
		p.from = config.Providers[i].From
		if len(p.from) == 0 {
			p.from = []routing.TokenSource{{Header: "authorization", Prefix: "Bearer "}}
		}
		if p.Keys != "" {
			p.keys, _, _ = credentials.ParseJWKS([]byte(p.Keys)) // Without keys, it rejects every token.
		} else {
			p.digest = digestOf(p.JWTProvider)
			if p.Backend != nil {
				p.backend = &backend{Backend: p.Backend}
			}
		}
	}
	return all
}

// foundToken is a token's text, and the providers that accept one from where it was.
type foundToken struct {
	text      string
	providers []*provider
}

// apply requires all of a request's tokens to be valid, since the backend may
// read any of them. The first supplies the claim headers.
func (j *jwtAuth) apply(r *request) {
	tokens, err := j.findTokens(r)
	if err != nil || (len(tokens) == 0 && !j.optional && !(j.passPreflights && r.passPreflight())) {
		rejectToken(r, err)
		return
	}

	var edits []exchange.Edit
	for i := range j.providers {
		for name := range j.providers[i].ClaimHeaders {
			edits = append(edits, setOrRemove(name, ""))
		}
		for _, from := range j.providers[i].from {
			if from.Header != "" {
				r.consume(from.Header, true)
			}
		}
	}

	for i, t := range tokens {
		p, all, err := t.verify(r)
		if err != nil {
			rejectToken(r, err)
			return
		}
		if i == 0 {
			for _, name := range slices.Sorted(maps.Keys(p.ClaimHeaders)) {
				edits = append(edits, setOrRemove(name, all.header(p.ClaimHeaders[name])))
			}
		}
		for _, from := range p.from {
			if !p.Forward && from.Header != "" && strings.Contains(r.credential(from.Header), t.text) {
				r.consume(from.Header, false)
			}
		}
	}
	r.vouch(edits...)
}

// rejectToken responds as RFC 6750, 3 describes. err is nil without a token.
func rejectToken(r *request, err error) {
	status := http.StatusUnauthorized
	code := "invalid_token"
	switch {
	case errors.Is(err, errNoKeys):
		r.respond(http.StatusServiceUnavailable, errNoKeys.Error())
		return
	case errors.Is(err, errTooManyTokens):
		status = http.StatusBadRequest
		code = "invalid_request"
	case errors.Is(err, errTokenClaims):
		status = http.StatusForbidden
		code = "insufficient_scope"
	}
	challenge := "Bearer realm=" + quoted(string(r.Host))
	if err != nil {
		challenge += ", error=" + quoted(code) + ", error_description=" + quoted(err.Error())
	}
	r.editResponse(exchange.Set, "www-authenticate", challenge)
	r.respond(status, "not authorized")
}

func (j *jwtAuth) findTokens(r *request) (tokens []foundToken, _ error) {
	for i := range j.providers {
		p := &j.providers[i]
		for _, from := range p.from {
			for _, text := range tokensIn(r, from) {
				at := slices.IndexFunc(tokens, func(t foundToken) bool { return t.text == text })
				switch {
				case at < 0 && len(tokens) == maxTokens:
					return nil, errTooManyTokens
				case at < 0:
					tokens = append(tokens, foundToken{text, []*provider{p}})
				case !slices.Contains(tokens[at].providers, p):
					tokens[at].providers = append(tokens[at].providers, p)
				}
			}
		}
	}
	return tokens, nil
}

func tokensIn(r *request, from routing.TokenSource) (texts []string) {
	add := func(text string) {
		if text != "" {
			texts = append(texts, text)
		}
	}
	switch {
	case from.Header != "":
		prefix := strings.TrimSpace(from.Prefix)
		for item := range strings.SplitSeq(r.credential(from.Header), ",") {
			item = strings.TrimSpace(item)
			if len(item) >= len(prefix) && strings.EqualFold(item[:len(prefix)], prefix) {
				add(strings.TrimSpace(item[len(prefix):]))
			}
		}
	case from.Cookie != "":
		for pair := range strings.SplitSeq(r.credential("cookie"), ";") {
			if name, value, _ := strings.Cut(pair, "="); strings.TrimSpace(name) == from.Cookie {
				add(strings.Trim(value, "\" \t"))
			}
		}
	case from.Query != "":
		for pair := range strings.SplitSeq(string(r.Query), "&") {
			name, value, _ := strings.Cut(pair, "=")
			name, _ = url.QueryUnescape(name)
			if name == from.Query {
				add(value)
			}
		}
	}
	return texts
}

// verify returns the first provider that accepts a token, or else the error
// of the last one with its issuer.
func (t foundToken) verify(r *request) (*provider, claims, error) {
	if len(t.text) > maxToken {
		return nil, nil, errTokenMalformed
	}

	var standard jwt.Claims
	signed, err := jose.ParseSignedCompact(t.text, algorithms)
	if err != nil {
		return nil, nil, errTokenMalformed
	}

	all, err := parseClaims(signed.UnsafePayloadWithoutVerification(), &standard)
	if err != nil {
		return nil, nil, errTokenMalformed
	}

	err = errTokenIssuer
	for _, p := range t.providers {
		if p.Issuer != standard.Issuer {
			continue
		}
		if err = p.verifySignature(r, signed); err == nil {
			err = checkClaims(p.JWTProvider, standard, all, time.Now())
		}
		if err == nil {
			return p, all, nil
		}
	}
	return nil, nil, err
}

func (p *provider) verifySignature(r *request, signed *jose.JSONWebSignature) error {
	keys := p.keys
	if p.Keys == "" {
		keys = p.fetchedKeys(r, false)
	}
	if len(keys) == 0 {
		return errNoKeys
	}
	// The issuer may have a new key, even under an old key ID.
	if signedBy(keys, signed) || (p.Keys == "" && signedByNew(p.fetchedKeys(r, true), keys, signed)) {
		return nil
	}
	return errTokenSignature
}

// signedByNew is signedBy, but does not verify again if nothing was fetched.
func signedByNew(keys, tried []jose.JSONWebKey, signed *jose.JSONWebSignature) bool {
	return len(keys) > 0 && &keys[0] != &tried[0] && signedBy(keys, signed)
}

// signedBy reports whether one of the keys has signed a token.
func signedBy(keys []jose.JSONWebKey, signed *jose.JSONWebSignature) bool {
	h := signed.Signatures[0].Header
	for _, key := range keys {
		if h.KeyID != "" && key.KeyID != "" && h.KeyID != key.KeyID {
			continue
		}
		if key.Algorithm == "" || key.Algorithm == h.Algorithm {
			if _, err := signed.Verify(key.Key); err == nil {
				return true
			}
		}
	}
	return false
}
