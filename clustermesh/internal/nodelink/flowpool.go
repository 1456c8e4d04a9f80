package nodelink

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// A pooled connection is closed after flowIdle without a request. It takes no
	// new ones after flowMaxAge, so that renewed certificates come into use.
	flowIdle   = 30 * time.Second
	flowMaxAge = 10 * time.Minute
	// flowTimeoutMemory is how long a connect timeout is repeated without a new
	// attempt, so that a series of queries waits for a dead node only once.
	flowTimeoutMemory = 2 * time.Second
	// maxFlowDials bounds the CPU spent on handshakes. A dial gives up its slot
	// after flowDialSlot, so that dead nodes do not delay the others. So 128 dials start per
	// second even if none ends, and a busy CPU must manage that many, or all of them time out.
	maxFlowDials = 32
	flowDialSlot = 250 * time.Millisecond
)

// flowPool keeps one connection to each node and peer whose flows are read.
type flowPool struct {
	mu      sync.Mutex
	targets map[string]*flowTarget
	dials   chan struct{}
}

// flowTarget is a connection, an attempt at one, or a recent timeout.
type flowTarget struct {
	key   string
	ready chan struct{} // closed when conn or err is set
	conn  *Conn
	err   error
	// The pool's mutex guards the rest.
	since  time.Time
	users  int
	expiry *time.Timer
}

// get returns a connection, which must be passed to put.
func (p *flowPool) get(
	ctx context.Context, key string, timeout time.Duration, dial func(context.Context) (*Conn, error),
) (t *flowTarget, reused bool, err error) {
	p.mu.Lock()
	if p.targets == nil {
		p.targets = map[string]*flowTarget{}
		p.dials = make(chan struct{}, maxFlowDials)
	}
	t = p.targets[key]
	if t != nil && time.Since(t.since) > flowMaxAge {
		p.retire(t)
		t = nil
	}
	if t == nil {
		// The dial is a user too, because it outlives a caller that gives up.
		t = &flowTarget{key: key, ready: make(chan struct{}), since: time.Now(), users: 1}
		p.targets[key] = t
		go p.connect(t, timeout, dial)
	} else {
		reused = t.conn != nil
	}
	t.users++
	p.mu.Unlock()
	select {
	case <-t.ready:
		err = t.err
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		p.put(t, false)
	}
	return t, reused, err
}

func (p *flowPool) connect(t *flowTarget, timeout time.Duration, dial func(context.Context) (*Conn, error)) {
	p.dials <- struct{}{}
	release := sync.OnceFunc(func() { <-p.dials })
	defer time.AfterFunc(flowDialSlot, release).Stop()
	defer release()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	l, err := dial(ctx)
	deadline, _ := ctx.Deadline()
	timedOut := errors.Is(err, ErrNoReply) && !time.Now().Before(deadline)
	if timedOut {
		err = fmt.Errorf("%w: no connection to its peering port within %s", ErrNoReply, timeout)
	}
	p.mu.Lock()
	t.conn = l
	t.err = err
	if timedOut {
		p.expireIn(t, flowTimeoutMemory)
	}
	p.mu.Unlock()
	p.put(t, err != nil && !timedOut)
	close(t.ready)
}

// put ends one use. A broken connection is closed after its last one.
func (p *flowPool) put(t *flowTarget, broken bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t.users--
	switch {
	case broken || p.targets[t.key] != t:
		p.retire(t)
	case t.users == 0 && t.conn != nil:
		p.expireIn(t, flowIdle)
	}
}

// expireIn retires t after d, unless it is then a connection in use. p.mu must
// be held.
func (p *flowPool) expireIn(t *flowTarget, d time.Duration) {
	if t.expiry != nil {
		t.expiry.Reset(d)
		return
	}
	t.expiry = time.AfterFunc(d, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if t.users == 0 || t.conn == nil {
			p.retire(t)
		}
	})
}

// retire removes t from the pool, and closes it if it is unused. p.mu must be held.
func (p *flowPool) retire(t *flowTarget) {
	if p.targets[t.key] == t {
		delete(p.targets, t.key)
	}
	if t.users == 0 && t.conn != nil {
		if t.expiry != nil {
			t.expiry.Stop()
		}
		go t.conn.Close() // TLS's closing alert may block for seconds
	}
}

func (p *flowPool) closeAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.targets {
		p.retire(t)
	}
}
