package bridge_test

import (
	"net/http"
	"testing"
	"time"

	"causeway/lb"
)

// The backend's kernel completes the handshake, but no server accepts the
// connection.
func TestSilentBackendIsUnreached(t *testing.T) {
	p := start(t, lb.AppHTTP2, func(s *setup) { s.limits.UpstreamGreeting = 100 * time.Millisecond },
		listen(t).Addr().String())
	resp, _ := p.do(p.client(false), "POST", "/", nil)
	if r := p.record(); resp.StatusCode != http.StatusServiceUnavailable || r.Local != "connect failed" {
		t.Errorf("%s, %q", resp.Status, r.Local)
	}
}
