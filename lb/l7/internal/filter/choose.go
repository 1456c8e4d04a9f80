package filter

import (
	"cmp"
	"math/bits"
	"math/rand/v2"
	"net/http"
	"strconv"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// chooseBackend returns a backend of a rule or of its canary, which may be nil. It
// returns nil if none has any weight.
func (r *rule) chooseBackend(req *request, candidate *match.Rule) (b *backend) {
	var canary *rule
	if candidate != nil && candidate.Closed == nil {
		canary = prepared(candidate)
	}

	chosen := r
	if r.Session != nil {
		chosen, b = r.chooseInSession(req, canary)
	} else {
		if canary != nil {
			chosen = r.requested(req, canary)
			if chosen == nil {
				chosen = byWeight(r, canary, canary.position.Add(golden))
			}
		}
		b = chosen.next()
		if b != nil && len(r.Hash) > 0 && b.mayHash() {
			req.plan.Hash = hashOf(req, r.Hash)
			req.plan.Hashed = true
		}
	}

	if chosen != r {
		req.countUnder(chosen)
	}
	return b
}

// requested returns the rule that the request selects by a canary's header or
// cookie, or nil. canary may be nil.
func (r *rule) requested(req *request, canary *rule) *rule {
	if canary == nil {
		return nil
	}

	c := canary.Canary
	byWord := func(word string) *rule {
		switch word {
		case "always":
			return canary
		case "never":
			return r
		}
		return nil
	}
	if value := req.Headers.Field(c.Header); c.Header != "" && value != nil {
		switch {
		case c.HeaderValue != "":
			if string(value) == c.HeaderValue {
				return canary
			}
		case c.HeaderPattern != "":
			if canary.pattern != nil && canary.pattern.Match(value) {
				return canary
			}
		case byWord(string(value)) != nil:
			return byWord(string(value))
		}
	}

	if c.Cookie == "" {
		return nil
	}
	return byWord(cookie(req.message, c.Cookie))
}

// byWeight returns canary, which may be nil, if its share of all 64-bit numbers
// contains point, and otherwise main.
func byWeight(main, canary *rule, point uint64) *rule {
	if canary == nil {
		return main
	}
	c := canary.Canary
	if share, _ := bits.Mul64(point, uint64(max(cmp.Or(c.Total, 100), 0))); int(share) < c.Weight {
		return canary
	}
	return main
}

func (b *backend) mayHash() bool {
	return b.Balancing == nil || b.Balancing.Algorithm == "" || b.Balancing.Algorithm == string(lb.Hashed)
}

// hashOf combines the inputs that the request has. It is random if there is none.
func hashOf(r *request, sources []routing.HashSource) (hash uint64) {
	found := false
	for i := range sources {
		if value := hashInput(r, &sources[i]); value != nil {
			// The rotation keeps equal inputs from canceling each other.
			hash = bits.RotateLeft64(hash, 1) ^ balance.Hash(value)
			found = true
		}
		if found && sources[i].Terminal {
			break
		}
	}

	if !found {
		return rand.Uint64()
	}
	return hash
}

// hashInput returns nil if the request lacks the input.
func hashInput(r *request, s *routing.HashSource) []byte {
	switch {
	case s.Header != "":
		return r.Header(s.Header)
	case s.Query != "":
		return r.Parameter(s.Query)
	case s.Source:
		return r.from.Address.AsSlice()
	case s.Cookie == "":
		return nil
	}
	if value := cookie(r.message, s.Cookie); value != "" {
		return []byte(value)
	}
	if s.CookieTTL == nil {
		return nil
	}

	// A connection's concurrent first requests get the same cookie.
	client := r.conn.client
	value := strconv.FormatUint(balance.Hash(client.Frontend.AppendTo(client.Address.AppendTo(nil))), 16)
	c := http.Cookie{
		Name: s.Cookie, Value: value, Path: s.CookiePath, MaxAge: int(s.CookieTTL.Seconds()),
		HttpOnly: true,
	}
	r.editResponse(exchange.Add, "set-cookie", c.String())
	return []byte(value)
}
