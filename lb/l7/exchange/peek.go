package exchange

import (
	"net/http"
	"strings"
	"time"
)

// MaxPeek is the most of a request's body that [Plan.PeekBody] returns, in bytes.
const MaxPeek = 64 << 10

// BodyTimeout is the reason of the response to a body that arrives too slowly.
const BodyTimeout = "body timeout"

// peekStall takes the place of a Limits.StallTimeout of 0, because no route's
// timeout runs yet while the body is read ahead.
const peekStall = time.Minute

// Awaited is the request that the engines pass to Plan.Await.
type Awaited interface {
	Message
	// BodyLength returns the declared size of the body, or -1.
	BodyLength() int64
	// ReadAhead waits until n bytes of the body or all of it have arrived, and
	// returns a copy of them. If that fails, it sets p.Status and p.Reason.
	ReadAhead(p *Plan, n int) []byte
}

// PeekBody returns the first n bytes of the request's body, at most MaxPeek, and
// whether that is all of it. The body is still forwarded whole. Only Await may call
// it, with the message that it was given. If ok is false, p has a local response.
func (p *Plan) PeekBody(m Message, n int) (body []byte, whole, ok bool) {
	r, awaited := m.(Awaited)
	n = min(n, MaxPeek)
	switch {
	case !awaited:
		p.Status = http.StatusInternalServerError
		p.Reason = "body unavailable"
	case p.Exceeds(r.BodyLength()):
		p.Status = http.StatusRequestEntityTooLarge
		p.Reason = BodyTooLarge
	default:
		body = r.ReadAhead(p, n+1) // One more byte shows that the body goes on.
	}
	if p.Status != 0 {
		return nil, false, false
	}
	return body[:min(n, len(body))], len(body) <= n, true
}

// PeekDeadline returns until when ReadAhead waits for more than received bytes.
func (p *Plan) PeekDeadline(l *Limits, received int64) time.Time {
	deadline := time.Now().Add(peekStall)
	if l.StallTimeout > 0 {
		deadline = time.Now().Add(l.StallTimeout)
	}
	if slow := p.AwaitUpload(true, received); !slow.IsZero() && slow.Before(deadline) {
		return slow
	}
	return deadline
}

// ExpectsContinue reports whether the client waits for 100 Continue before it
// sends the body.
func ExpectsContinue(r Request) bool {
	return strings.EqualFold(string(r.Field("expect")), "100-continue")
}
