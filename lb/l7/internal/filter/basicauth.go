package filter

import (
	"encoding/base64"
	"net/http"
	"strings"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
	"causeway/lb/routing/credentials"
)

// maxBasicCredentials limits the encoded user name and password, in bytes.
const maxBasicCredentials = 1 << 10

func (p *passwords) authenticate(r *request, b *routing.BasicAuth) {
	if b.PassPreflights && r.credential("authorization") == "" && r.passPreflight() {
		if b.UserHeader != "" {
			r.vouch(setOrRemove(b.UserHeader, ""))
		}
		return
	}

	users := p.get(b.Users)
	if users == nil {
		r.conn.f.warn("the proxy has not received the password hashes for basic authentication", "secret", b.Users)
		r.respond(http.StatusServiceUnavailable, "passwords not loaded")
		return
	}

	user, password, ok := parseBasic(r.credential("authorization"))
	if ok {
		var err error
		if ok, err = p.verify(r.ctx, users, r.from.Address, user, password); err != nil {
			r.editResponse(exchange.Set, "retry-after", "1")
			r.respond(http.StatusServiceUnavailable, "too many password checks")
			return
		}
	}

	if !ok {
		r.editResponse(exchange.Set, "www-authenticate", "Basic realm="+quoted(b.Realm)+`, charset="UTF-8"`)
		r.respond(http.StatusUnauthorized, "not authorized")
		return
	}

	r.consume("authorization", b.Forward)
	if b.UserHeader != "" {
		r.vouch(setOrRemove(b.UserHeader, user))
	}
}

// consume removes a header whose credential was checked or, if keep is set, only
// its copies in trailers and other spellings.
func (r *request) consume(name string, keep bool) {
	var value []byte
	if keep {
		value = r.Headers.Field(name)
	}
	r.vouch(setOrRemove(name, string(value)))
}

// parseBasic parses an Authorization header (RFC 7617, 2).
func parseBasic(header string) (user, password string, ok bool) {
	scheme, encoded, _ := strings.Cut(header, " ")
	if !strings.EqualFold(scheme, "basic") || len(encoded) > maxBasicCredentials {
		return "", "", false
	}
	pair, err := base64.StdEncoding.DecodeString(strings.TrimSpace(encoded))
	user, password, ok = strings.Cut(string(pair), ":")
	return user, password, ok && err == nil && len(password) <= credentials.MaxPassword
}
