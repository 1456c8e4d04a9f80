package translate

import (
	"net/http"
	"testing"
	"time"

	"causeway/lb"
)

// TestSilentBackendIsUnreached has a backend whose kernel takes the connection, and
// nobody else.
func TestSilentBackendIsUnreached(t *testing.T) {
	p := start(t, lb.AppHTTP2, func(s *setup) { s.limits.UpstreamGreeting = 100 * time.Millisecond }, listen(t).Addr().String())
	answer, _ := p.do(p.client(false), "POST", "/", nil)
	if r := p.record(); answer.StatusCode != http.StatusServiceUnavailable || r.Local != "connect failed" {
		t.Errorf("%s, %q", answer.Status, r.Local)
	}
}
