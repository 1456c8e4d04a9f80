package http1

import (
	"io"
	"sync/atomic"
	"time"

	"causeway/lb/l7/internal/balance"
)

// switchProtocols forwards a 101 response, and then runs a tunnel.
func (x *transfer) switchProtocols(u *upstream) balance.Outcome {
	c := x.c
	x.attempt.Responded(balance.Success, false)

	// From here on, the copy forwards the client's FIN, after its data.
	c.setUpstream(u)
	u.leavePool()
	c.closing = true
	c.aborting = true // At the end, both sides have closed or must see a reset.
	x.record.Status = x.resp.status
	first := x.resp.buf.bytes()[x.resp.size:]
	x.deadlines.request = time.Time{}
	x.deadlines.attempt = time.Time{}
	x.deadlines.response = nil // Request timeouts no longer apply.
	x.armBody(scopeBoth)
	x.writeResponse(first)
	before := x.req.in.bytes()[x.req.taken:]
	if _, err := c.conn.Write(x.out.bytes()); err != nil {
		return x.abortResponse(u, errClientGone)
	}

	t := &tunnel{client: c, backend: u, deadlines: x.deadlines}
	t.out.Add(int64(len(first)))
	t.run(before)
	x.record.Out, x.tunnelled = t.out.Load(), t.in.Load()
	x.req.taken += len(before)
	c.setUpstream(nil)
	u.close()
	return balance.Success
}

// tunnel is a pair of connections that have switched protocols.
type tunnel struct {
	client    *conn
	backend   *upstream
	deadlines deadlines
	in, out   atomic.Int64 // bytes from and to the client
}

// run sends the backend the bytes that were already read from the client, and
// copies both directions until each closes.
func (t *tunnel) run(before []byte) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if len(before) > 0 {
			n, err := t.backend.conn.Write(before)
			t.in.Add(int64(n))
			if err != nil {
				t.abort()
				return
			}
		}
		t.copy(&t.backend.link, &t.client.link, &t.in)
	}()
	t.copy(&t.client.link, &t.backend.link, &t.out)
	<-done
}

// copy copies one direction, and forwards its EOF.
func (t *tunnel) copy(to, from *link, count *atomic.Int64) {
	err := from.loop(func(fd uintptr) bool {
		b := takeBuffer(responseBuffer)
		defer b.release()
		for {
			n, err := from.tryRead(fd, b.b)
			if err == errAgain {
				return false
			}
			if err != nil {
				if err != io.EOF || !to.closeWrite() {
					t.abort()
				}
				return true
			}
			if _, err := to.conn.Write(b.b[:n]); err != nil {
				t.abort()
				return true
			}
			count.Add(int64(n))
			t.client.extend(&t.deadlines)
		}
	})
	if err != nil {
		t.abort()
	}
}

// abort ends both directions.
func (t *tunnel) abort() {
	t.client.resetOnClose()
	t.backend.resetOnClose()
	t.client.conn.SetDeadline(longAgo)
	t.backend.conn.SetDeadline(longAgo)
}
