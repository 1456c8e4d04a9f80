package http2

import (
	"errors"
	"os"
	"time"

	"causeway/lb/l7/exchange"
)

// A client that does nothing for restAfter needs no goroutine, whose stack would be half
// of what it takes. The sweeper sees that, and has the reader return.
const restAfter = time.Second

// sweepRest looks whether the client is to rest. mu is held.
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
	goesOn          // run is to be called again
	rests
)

// rest says what follows when run has returned.
func (c *client) rest(err error) afterRun {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.resting || !errors.Is(err, os.ErrDeadlineExceeded) {
		return ends
	}
	if c.closing {
		c.resting = false
		return goesOn // with the deadline that it has for that
	}
	c.socket.SetReadDeadline(time.Time{})
	if c.leaving != 0 || c.flushing || len(c.out.buf) > 0 || len(c.streams) > 0 || c.r < c.w || c.blockID != 0 || c.io.Buffered() {
		c.resting = false
		if c.leaving == 0 {
			c.turned = time.Now()
		}
		return goesOn
	}
	// What is left is little more than what the client's next fields may refer to.
	c.forgetBlock()
	c.fields, c.out.buf, c.spare, c.streams, c.enc = nil, nil, nil, nil, nil
	c.spareStreams, c.rested = nil, true
	return rests
}

// wake is called when the client has said something again.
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

// cut ends the connection at once. If no reader is there to clean up, the end wakes one.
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
