package filter

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"math/bits"
	"net/http"
	"strings"

	"causeway/internal/routing"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

var sameSites = map[string]http.SameSite{
	"lax": http.SameSiteLaxMode, "strict": http.SameSiteStrictMode, "none": http.SameSiteNoneMode,
}

// applyAffinity hashes the client's cookie, or a new one. The value is random, so
// it reveals no backend and works on every node.
func (r *request) applyAffinity(s *routing.Session) {
	value := cookie(r.message, s.Cookie)
	if value == "" {
		value = rand.Text()
		c := http.Cookie{
			Name: s.Cookie, Value: value, Path: cmp.Or(s.Path, "/"), MaxAge: int(s.MaxAge.Seconds()),
			HttpOnly: true, Secure: r.from.HTTPS, SameSite: sameSites[strings.ToLower(s.SameSite)],
		}
		r.editResponse(exchange.Add, "set-cookie", c.String())
	}
	r.plan.Hash, r.plan.Hashed = balance.Hash([]byte(value)), true
}

// cookie returns a cookie's value. HTTP/2 clients send one header per cookie.
func cookie(m exchange.Message, name string) string {
	for header, line := range m.Fields() {
		if !bytes.EqualFold(header, []byte("cookie")) {
			continue
		}
		for pair := range bytes.SplitSeq(line, []byte(";")) {
			if key, value, _ := bytes.Cut(bytes.TrimSpace(pair), []byte("=")); string(key) == name {
				return string(value)
			}
		}
	}
	return ""
}

// selects reports whether a canary takes the request.
func (r *request) selects(canary *rule) bool {
	c := canary.Canary
	if value := r.Headers.Field(c.Header); c.Header != "" && value != nil {
		switch {
		case c.HeaderValue != "":
			if string(value) == c.HeaderValue {
				return true
			}
		case c.HeaderPattern != "":
			if canary.pattern != nil && canary.pattern.Match(value) {
				return true
			}
		case string(value) == "always" || string(value) == "never":
			return string(value) == "always"
		}
	}
	if c.Cookie != "" {
		if value := cookie(r.message, c.Cookie); value == "always" || value == "never" {
			return value == "always"
		}
	}
	point := r.plan.Hash
	if !r.plan.Hashed {
		point = canary.position.Add(golden)
	}
	share, _ := bits.Mul64(point, uint64(max(cmp.Or(c.Total, 100), 0)))
	return int(share) < c.Weight
}
