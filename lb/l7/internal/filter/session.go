package filter

import (
	"bytes"
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
)

// visit is one request of a persistent session.
type visit struct {
	*routing.Session
	token
	main, canary *rule // canary may be nil
	https        bool

	backend *backend
	// resumed is set if the token had a usable place, and endpoint if that names one.
	resumed  bool
	endpoint *balance.Endpoint
	// pruned is set if an unusable place has been removed from the token.
	pruned bool
}

// chooseInSession returns the session's backend, or one by weight if it has none
// that is usable. The client gets a new token once an endpoint has responded.
func (r *rule) chooseInSession(req *request, canary *rule) (*rule, *backend) {
	v := &visit{
		Session: r.Session, token: tokenOf(req, r.Session), main: r, canary: canary,
		https: req.from.HTTPS,
	}
	requested := r.requested(req, canary)
	chosen := v.resume(req, requested)
	if chosen == nil {
		chosen = requested
		if chosen == nil {
			chosen = byWeight(r, canary, v.seed)
		}
		if chosen.ignoresSession() {
			return chosen, chosen.next()
		}
		v.backend = chosen.at(v.seed)
	}

	req.plan.Hash = v.seed
	req.plan.Hashed = true
	req.plan.Prefer = v.endpoint
	req.plan.Served = v.served
	return chosen, v.backend
}

func (r *rule) ignoresSession() bool { return r.Canary != nil && r.Canary.IgnoresSession }

// tokenOf returns the request's token, or a new one.
func tokenOf(r *request, s *routing.Session) token {
	var value string
	if s.InHeader {
		value = string(r.message.Field(strings.ToLower(s.Cookie)))
	} else {
		value = cookie(r.message, s.Cookie)
	}

	now := time.Now()
	if value != "" {
		if t := parseToken(value, now); s.Lifetime <= 0 || now.Sub(t.started) < s.Lifetime {
			return t
		}
	}
	return newToken(now)
}

// resume looks for the token's first usable place, and returns its rule or nil.
// only is the rule that the request asks for, or nil. Unusable places are removed,
// so that an endpoint that recovers does not take the session back.
func (v *visit) resume(r *request, only *rule) (found *rule) {
	v.places = slices.DeleteFunc(v.places, func(p place) bool {
		owner, b := v.owner(p.backend)
		if found != nil || b == nil || (only != nil && owner != only) {
			return false
		}
		port := r.portOf(b)
		if port != nil && p.endpoint != 0 {
			v.endpoint = port.Resume(p.endpoint, r.conn.client.Who().Identity, owner == v.main && b.Weight > 0)
		}
		v.resumed = v.endpoint != nil || (port != nil && p.endpoint == 0 && port.Serves())
		if v.resumed {
			found = owner
			v.backend = b
		} else {
			v.pruned = true
		}
		return !v.resumed
	})
	return found
}

// owner returns the valid backend with a tag, whatever its weight, and its rule.
func (v *visit) owner(tag uint32) (*rule, *backend) {
	for _, rule := range [...]*rule{v.main, v.canary} {
		for i := 0; rule != nil && !rule.ignoresSession() && i < len(rule.backends); i++ {
			if b := &rule.backends[i]; b.tag == tag && b.Invalid == "" {
				return rule, b
			}
		}
	}
	return nil, nil
}

// served sends a new token if the session is not where e is.
func (v *visit) served(e *balance.Endpoint, plan *exchange.Plan) {
	if e == v.endpoint && !v.pruned {
		return
	}

	at := place{v.backend.tag, e.SessionID()}
	switch {
	case v.endpoint != nil && v.KeepOnFailure:
		at.endpoint = v.endpoint.SessionID()
	case v.Balanced && (e.Hashes(v.seed) || (v.resumed && v.KeepOnFailure)):
		at.endpoint = 0
	}
	if !v.pruned && slices.Contains(v.places, at) {
		return
	}

	v.set(at)
	if edit := v.edit(v.encode()); !isReservedHeader(edit.Name) {
		plan.Response = append(plan.Response, edit)
	}
}

var sameSites = map[string]http.SameSite{
	"lax": http.SameSiteLaxMode, "strict": http.SameSiteStrictMode, "none": http.SameSiteNoneMode,
}

// edit returns the response header that gives the client a token.
func (v *visit) edit(value string) exchange.Edit {
	if v.InHeader {
		return exchange.Edit{Op: exchange.Set, Name: strings.ToLower(v.Cookie), Value: value}
	}

	age := v.MaxAge
	// A new token does not prolong a session.
	if left := age - time.Since(v.started).Truncate(time.Second); left >= time.Second {
		age = min(age, left)
	}

	c := http.Cookie{
		Name: v.Cookie, Value: value, Path: cmp.Or(v.Path, "/"), Domain: v.Domain,
		MaxAge:   int(age.Seconds()),
		HttpOnly: true, Secure: v.Secure || v.https,
		SameSite: sameSites[strings.ToLower(v.SameSite)],
	}
	return exchange.Edit{Op: exchange.Add, Name: "set-cookie", Value: c.String()}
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
