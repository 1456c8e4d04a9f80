package filter

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// settings holds a request's most specific settings.
type settings struct {
	hsts      *routing.HSTS
	requestID *routing.RequestID
	ownID     string
}

const hstsHeader = "strict-transport-security"

// setHSTS never sends the header over plain HTTP (RFC 6797, 7.2).
func (set *settings) setHSTS(r *request) {
	if set.hsts != nil && set.hsts.Value != "" && r.from.HTTPS {
		r.editResponse(exchange.Set, hstsHeader, set.hsts.Value)
	}
}

// maxRequestID limits a client's own ID, in bytes, since it is logged and echoed.
const maxRequestID = 200

func (set *settings) setRequestID(r *request) {
	c := set.requestID
	if c == nil {
		return
	}

	name := cmp.Or(c.Header, requestID)
	if sent := r.message.Field(name); !c.Replace && isRequestID(sent) {
		r.plan.RequestID = string(sent)
	} else {
		r.plan.RequestID = set.ownRequestID()
	}

	r.setHeader(name, r.plan.RequestID)
	if c.Respond {
		r.editResponse(exchange.Set, name, r.plan.RequestID)
	}
}

// isRequestID accepts one word of printable ASCII. Several header lines are not.
func isRequestID(id []byte) bool {
	for _, c := range id {
		if c <= ' ' || c > '~' {
			return false
		}
	}
	return len(id) > 0 && len(id) <= maxRequestID
}

// ownRequestID returns the request's 16 random bytes in hexadecimal, like nginx's
// $request_id.
func (set *settings) ownRequestID() string {
	if set.ownID == "" {
		set.ownID = newRequestID()
	}
	return set.ownID
}

func newRequestID() string {
	var id [16]byte
	binary.LittleEndian.PutUint64(id[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(id[8:], rand.Uint64())
	return hex.EncodeToString(id[:])
}

// apply is called before any step runs, for the settings of all scopes
// from the least specific to the most. Each must replace what an earlier one of
// its type has set. It may be called for all again once the backend is known.
func (set *settings) apply(r *request, s *step) {
	switch {
	case s.HSTS != nil:
		set.hsts = s.HSTS
	case s.RequestID != nil:
		set.requestID = s.RequestID
	default:
		applyBodyFilter(r, s.Filter)
	}
}
