package http1

import (
	"sync"
	"time"
)

// probeWait is how long a response that has begun may send nothing after the
// client's FIN before the client is assumed to have left.
const probeWait = 250 * time.Millisecond

// finProbe distinguishes a client that has left from one that has half-closed
// and awaits its response. Both send a FIN, which cannot be forwarded to an
// HTTP/2 backend. Only a closed socket answers data with a reset, so the first
// byte of the response, always "H", is sent ahead as a probe.
type finProbe struct {
	mu     sync.Mutex // held while writing to the client
	finAt  time.Time  // when the sweeper first saw the FIN
	inBody bool       // the next write does not begin a status line
	ahead  bool       // its first byte has been sent
	probed bool       // something was sent after the FIN
}

// write writes b to the client, except for a byte that was sent ahead. final is
// false for a 1xx response.
func (p *finProbe) write(client *link, fd uintptr, b []byte, final bool) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	sent := 0
	if p.ahead {
		sent = 1
	}
	p.ahead, p.inBody, p.probed = false, final, p.probed || client.sentFIN()
	n, err := client.writeAt(fd, b[sent:])
	return sent + n, err
}

// mayBeWaiting probes a plaintext client that has sent a FIN, and reports whether
// its request should continue. It does not block.
func (p *finProbe) mayBeWaiting(client *link) bool {
	if !p.mu.TryLock() {
		return true // The write in progress is a probe.
	}
	defer p.mu.Unlock()

	switch {
	case p.probed:
	case !p.inBody:
		client.Raw.Control(func(fd uintptr) {
			n, _ := client.Send(fd, []byte("H")) // The next sweep sees a reset, or tries again.
			p.ahead = n == 1
			p.probed = n == 1
		})
	case p.finAt.IsZero():
		p.finAt = time.Now()
	default:
		return time.Since(p.finAt) < probeWait
	}
	return true
}
