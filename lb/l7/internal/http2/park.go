package http2

import (
	"errors"
	"os"
	"time"

	"causeway/lb/l7/exchange"
)

// parkAfter is the idle time after which the sweeper makes a client's reader
// return. The goroutine's stack would be half of an idle connection's memory.
const parkAfter = time.Second

// parkIfIdle interrupts the reader of a client that has become idle. c.mu must
// be held.
func (c *client) parkIfIdle(now time.Time) {
	since := c.idleSince
	if c.lastTransition.After(since) {
		since = c.lastTransition
	}
	if c.io.Raw == nil || c.parking || c.goAwayStage != 0 || len(c.streams) > 0 || now.Sub(since) < parkAfter {
		return
	}
	c.parking = true
	c.socket.SetReadDeadline(longAgo)
}

type parkResult int

const (
	connEnded   parkResult = iota
	keepReading            // call run again
	connParked
)

// tryPark decides how to continue after run has returned.
func (c *client) tryPark(err error) parkResult {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.parking || !errors.Is(err, os.ErrDeadlineExceeded) {
		return connEnded
	}
	if c.closing {
		c.parking = false
		return keepReading // under the deadline set for closing
	}

	c.socket.SetReadDeadline(time.Time{})
	if c.goAwayStage != 0 || c.flushing || len(c.out.buf) > 0 || len(c.streams) > 0 || c.r < c.w ||
		c.blockID != 0 || c.io.Buffered() {
		c.parking = false
		if c.goAwayStage == 0 {
			c.lastTransition = time.Now()
		}
		return keepReading
	}

	// Keep little more than the HPACK decoder's table.
	c.releaseBlock()
	c.fields = nil
	c.out.buf = nil
	c.spare = nil
	c.streams = nil
	c.enc = nil
	c.spareStreams = nil
	c.parked = true
	return connParked
}

// unpark restores an idle client's state when it sends data again.
func (c *client) unpark(x *exchange.Client) {
	c.preread = x.Read
	x.Read = nil
	c.mu.Lock()
	defer c.mu.Unlock()
	c.parked = false
	c.parking = false
	if c.goAwayStage == 0 {
		c.lastTransition = time.Now()
	}
	c.streams = map[uint32]*stream{}
	c.enc = newEncoder(&c.out)
	c.enc.restart(c.tableSize)
}

// End releases an idle client that will not be resumed.
func (c *client) End() {
	globalSweeper.remove(c)
	c.cleanUp(nil)
}

// closeNow closes the connection immediately. An idle client is only shut down,
// which wakes a reader to clean up.
func (c *client) closeNow() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if tcp, ok := c.socket.(interface {
		CloseRead() error
		CloseWrite() error
	}); ok && c.parked {
		tcp.CloseRead()  //nolint:errcheck // It may be closed.
		tcp.CloseWrite() //nolint:errcheck
		return
	}
	c.socket.Close()
}
