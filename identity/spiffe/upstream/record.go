package upstream

import (
	"encoding/json"
	"fmt"
	"time"
)

const (
	minBackoff, maxBackoff = 5 * time.Second, 10 * time.Minute
	// overdueAfter is how late a renewal may be before that is reported even
	// without an error, as when no controller is the leader.
	overdueAfter = 2 * time.Minute
)

// Intermediate is a verified CA.
type Intermediate struct {
	// Chain, Key and Roots are in PEM form. Chain has no root.
	Chain string `json:"tls.crt"`
	Key   string `json:"tls.key"`
	Roots string `json:"ca.crt"`

	Obtained time.Time `json:"obtained"`
	// Expires is the earliest expiry up to the root. LimitedBy is the subject of
	// the upstream's certificate that has it, if any.
	Expires   time.Time `json:"expires"`
	LimitedBy string    `json:"limitedBy,omitempty"`
	// Order is the configuration and rotation request that it was obtained for.
	Order string `json:"order"`
}

// Usable reports whether in exists and has not expired.
func (in *Intermediate) Usable(now time.Time) bool { return in != nil && now.Before(in.Expires) }

// renewAt leaves two thirds of the granted lifetime for retries. They start after 5 s, and
// come at least every 10 minutes. A renewed intermediate begins to sign after a minute, to
// allow for clock skew.
func (in *Intermediate) renewAt() time.Time { return in.Obtained.Add(in.Expires.Sub(in.Obtained) / 3) }

// Record is the stored state of an upstream's intermediates.
type Record struct {
	// Current is the latest intermediate, and Previous the one that it replaced.
	Current  *Intermediate `json:"current,omitempty"`
	Previous *Intermediate `json:"previous,omitempty"`
	// Attempt is zero unless a renewal is running or has failed.
	Attempt attempt `json:"attempt,omitzero"`
}

// attempt is stored so that every replica reports the error, and a new leader
// continues the backoff.
type attempt struct {
	Order    string    `json:"order"`
	Failures int       `json:"failures,omitempty"`
	Error    string    `json:"error,omitempty"`
	RetryAt  time.Time `json:"retryAt"`
}

// Decode returns the empty record for damaged data, so that a renewal replaces it.
func Decode(data []byte) (r Record) {
	if json.Unmarshal(data, &r) != nil {
		return Record{}
	}
	return r
}

// due reports whether to ask the upstream now. Times far ahead were written by
// a wrong clock.
func (r Record) due(order string, now time.Time) bool {
	if a := r.Attempt; a.Order == order && now.Before(a.RetryAt) && a.RetryAt.Sub(now) <= 2*maxBackoff {
		return false
	}
	c := r.Current
	return c == nil || c.Order != order || !now.Before(c.renewAt()) || c.Obtained.Sub(now) > time.Hour ||
		r.Attempt != attempt{}
}

// backoff doubles with each failure, but leaves several attempts before Current
// expires, and stays short while nothing can be issued.
func (r Record) backoff(now time.Time) time.Duration {
	limit := time.Minute
	if r.Current.Usable(now) {
		limit = min(maxBackoff, r.Current.Expires.Sub(now)/10)
	}
	return max(minBackoff, min(minBackoff<<min(max(r.Attempt.Failures-1, 0), 10), limit))
}

// Warning says why issuance will stop, or has stopped, unless someone acts. It is
// empty while renewals succeed.
func (r Record) Warning(now time.Time) string {
	c := r.Current
	cause := r.Attempt.Error
	switch {
	case c == nil && cause == "":
		return "the upstream CA has not signed an intermediate yet"
	case c == nil:
		return "the upstream CA has not signed an intermediate: " + cause
	case cause != "":
	case now.Sub(c.renewAt()) > overdueAfter || !c.Usable(now):
		cause = "its renewal has been due since " + timestamp(c.renewAt())
	case c.LimitedBy != "":
		cause = fmt.Sprintf("the upstream's certificate %q expires then, and must be renewed", c.LimitedBy)
	default:
		return ""
	}
	if !c.Usable(now) {
		return fmt.Sprintf("the intermediate CA expired at %s: %s", timestamp(c.Expires), cause)
	}
	return fmt.Sprintf("the intermediate CA expires at %s: %s", timestamp(c.Expires), cause)
}
