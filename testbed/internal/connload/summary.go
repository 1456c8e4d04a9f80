package connload

import (
	"fmt"
	"time"
)

// A Summary counts attempts. The zero Summary is empty.
type Summary struct {
	Attempts int
	// FailedConnects were refused or timed out.
	FailedConnects int
	// FailedRequests had a connection, such as one that a dying pod had accepted.
	FailedRequests int
	// Slowest is the longest connect() that succeeded.
	Slowest time.Duration
	// FirstFailure and LastFailure are when those attempts began.
	FirstFailure, LastFailure time.Time
	// Errors counts the failures by their reason.
	Errors map[string]int
}

// Add counts an attempt. Attempts may come in any order.
func (s *Summary) Add(a Attempt) {
	s.Attempts++
	if a.Connected {
		s.Slowest = max(s.Slowest, a.Connect)
	}
	if a.Error == "" {
		return
	}

	if a.Connected {
		s.FailedRequests++
	} else {
		s.FailedConnects++
	}

	if s.Errors == nil {
		s.Errors = map[string]int{}
	}
	s.Errors[a.Error]++

	if s.FirstFailure.IsZero() || a.Began.Before(s.FirstFailure) {
		s.FirstFailure = a.Began
	}
	if a.Began.After(s.LastFailure) {
		s.LastFailure = a.Began
	}
}

// Failed returns the number of failures of both kinds.
func (s Summary) Failed() int { return s.FailedConnects + s.FailedRequests }

// Outage returns the time from the first failure to the last.
func (s Summary) Outage() time.Duration { return s.LastFailure.Sub(s.FirstFailure) }

func (s Summary) String() string {
	text := fmt.Sprintf("of %d attempts, %d failed in connect() and %d later; the slowest connect() took %v",
		s.Attempts, s.FailedConnects, s.FailedRequests, s.Slowest.Round(time.Millisecond))
	if s.Failed() == 0 {
		return text
	}
	return fmt.Sprintf("%s; the failures span %v: %v", text, s.Outage().Round(10*time.Millisecond), s.Errors)
}
