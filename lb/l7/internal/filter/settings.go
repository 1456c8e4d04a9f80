package filter

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"

	"causeway/lb/l7/exchange"
)

const hstsHeader = "strict-transport-security"

// setHSTS never sends the header over plain HTTP (RFC 6797, 7.2).
func (r *request) setHSTS() {
	if r.hsts != nil && r.hsts.Value != "" && r.from.HTTPS {
		r.editResponse(exchange.Set, hstsHeader, r.hsts.Value)
	}
}

// maxRequestID limits a client's own ID, in bytes, since it is logged and echoed.
const maxRequestID = 200

func (r *request) setRequestID() {
	c := r.requestID
	if c == nil {
		return
	}
	name := cmp.Or(c.Header, requestID)
	if sent := r.message.Field(name); !c.Replace && isRequestID(sent) {
		r.plan.RequestID = string(sent)
	} else {
		r.plan.RequestID = r.ownRequestID()
	}
	if r.setHeader(name, r.plan.RequestID); c.Respond {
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
func (r *request) ownRequestID() string {
	if r.ownID == "" {
		r.ownID = newRequestID()
	}
	return r.ownID
}

func newRequestID() string {
	var id [16]byte
	binary.LittleEndian.PutUint64(id[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(id[8:], rand.Uint64())
	return hex.EncodeToString(id[:])
}
