package http1

import (
	"io"
	"sync/atomic"
	"time"

	"causeway/lb/l7/balance"
)

// tunnel forwards a 101 response, and then copies both directions until each
// closes.
func (x *transfer) tunnel(u *upstream) balance.Outcome {
	c := x.c
	// From here on, the copy forwards the client's FIN, after its data.
	c.use(u)
	u.leavePool()
	c.closing, c.cutting = true, true // At the end, both sides have closed or must see a reset.
	x.record.Status = x.ans.status
	first := x.answer.bytes()[x.ans.size:]
	x.limit, x.attemptLimit = time.Time{}, time.Time{} // Request timeouts no longer apply.
	x.armBody(boundBoth)
	x.writeAnswer(first)
	before := x.in.bytes()[x.taken:]
	var in, out atomic.Int64
	out.Add(int64(len(first)))
	if _, err := c.conn.Write(x.out.bytes()); err != nil {
		return x.broken(u, errClientGone)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if len(before) > 0 {
			n, err := u.conn.Write(before)
			in.Add(int64(n))
			if err != nil {
				x.cutTunnel(u)
				return
			}
		}
		x.copyTunnel(&u.link, &c.link, u, &in)
	}()
	x.copyTunnel(&c.link, &u.link, u, &out)
	<-done
	x.record.Out, x.tunnelled = out.Load(), in.Load()
	x.taken += len(before)
	c.use(nil)
	u.close()
	return balance.Success
}

// copyTunnel copies one direction, and forwards its EOF.
func (x *transfer) copyTunnel(to, from *link, u *upstream, count *atomic.Int64) {
	err := from.loop(func(fd uintptr) bool {
		b := takeBuffer(answerBuffer)
		defer b.release()
		for {
			n, err := from.tryRead(fd, b.b)
			if err == errAgain {
				return false
			}
			if err != nil {
				if err != io.EOF || !to.closeWrite() {
					x.cutTunnel(u)
				}
				return true
			}
			if _, err := to.conn.Write(b.b[:n]); err != nil {
				x.cutTunnel(u)
				return true
			}
			count.Add(int64(n))
			x.touch()
		}
	})
	if err != nil {
		x.cutTunnel(u)
	}
}

// cutTunnel ends both directions.
func (x *transfer) cutTunnel(u *upstream) {
	x.c.hard()
	u.hard()
	x.c.conn.SetDeadline(longAgo)
	u.conn.SetDeadline(longAgo)
}
