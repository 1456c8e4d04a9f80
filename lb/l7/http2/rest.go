package http2

import (
	"errors"
	"os"
	"time"

	"causeway/lb/l7/exchange"
)

// restAfter is the idle time after which the sweeper makes a client's reader
// return. The goroutine's stack would be half of an idle connection's memory.
const restAfter = time.Second

// sweepRest interrupts the reader of a client that has become idle. c.mu must
// be held.
func (c *client) sweepRest(now time.Time) {
	since := c.quiet
	if c.turned.After(since) {
		since = c.turned
	}
	if c.io.Raw == nil || c.resting || c.leaving != 0 || len(c.streams) > 0 || now.Sub(since) < restAfter {
		return
	}
	c.resting = true
	c.socket.SetReadDeadline(longAgo)
}

type afterRun int

const (
	ends   afterRun = iota
	goesOn          // call run again
	rests
)

// rest decides how to continue after run has returned.
func (c *client) rest(err error) afterRun {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.resting || !errors.Is(err, os.ErrDeadlineExceeded) {
		return ends
	}
	if c.closing {
		c.resting = false
		return goesOn // under the deadline set for closing
	}
	c.socket.SetReadDeadline(time.Time{})
	if c.leaving != 0 || c.flushing || len(c.out.buf) > 0 || len(c.streams) > 0 || c.r < c.w ||
		c.blockID != 0 || c.io.Buffered() {
		c.resting = false
		if c.leaving == 0 {
			c.turned = time.Now()
		}
		return goesOn
	}
	// Keep little more than the HPACK decoder's table.
	c.forgetBlock()
	c.fields, c.out.buf, c.spare, c.streams, c.enc = nil, nil, nil, nil, nil
	c.spareStreams, c.rested = nil, true
	return rests
}

// wake restores an idle client's state when it sends data again.
func (c *client) wake(x *exchange.Client) {
	c.first, x.Read = x.Read, nil
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rested, c.resting = false, false
	if c.leaving == 0 {
		c.turned = time.Now()
	}
	c.streams = map[uint32]*stream{}
	c.enc = newEncoder(&c.out)
	c.enc.restart(c.tableSize)
}

// End releases an idle client that will not be resumed.
func (c *client) End() {
	sweeping.remove(c)
	c.ended(nil)
}

// cut closes the connection immediately. An idle client is only shut down,
// which wakes a reader to clean up.
func (c *client) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if tcp, ok := c.socket.(interface {
		CloseRead() error
		CloseWrite() error
	}); ok && c.rested {
		tcp.CloseRead()  //nolint:errcheck // It may be closed.
		tcp.CloseWrite() //nolint:errcheck
		return
	}
	c.socket.Close()
}
