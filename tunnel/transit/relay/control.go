package relay

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"causeway/internal/wait"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// A stream's window is minStreamWindow for each windowRTT of distance.
	minStreamWindow, maxStreamWindow = 256 << 10, 1 << 20
	windowRTT                        = 100 * time.Millisecond
	// stuckWrite closes a link whose other end keeps sending but does not read.
	stuckWrite = time.Minute
)

// multiplex carries the streams of a control link.
type multiplex = yamux.Session

func multiplexConfig(rtt time.Duration) *yamux.Config {
	config := yamux.DefaultConfig()
	// Its keepalive would close a slow link on which the ping waits behind data.
	config.EnableKeepAlive = false
	config.ConnectionWriteTimeout = stuckWrite
	config.MaxStreamWindowSize = uint32(min(max(minStreamWindow*rtt/windowRTT, minStreamWindow), maxStreamWindow))
	config.StreamCloseTimeout = wire.Extend(10*time.Second, rtt)
	config.LogOutput = io.Discard
	return config
}

// watchedConn notes that data has arrived.
type watchedConn struct {
	net.Conn
	active atomic.Bool
}

func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	mark(&c.active)
	return n, err
}

// keepAlive measures a control link's RTT, and closes the link when nothing has
// arrived for too long. It does not wait for a response before the next ping, so
// the other end hears from this one even if its own direction is congested.
// adapt gets the RTT regularly.
func (p *path) keepAlive(conn *watchedConn, adapt func(time.Time, time.Duration) uint32) {
	var pings sync.WaitGroup
	defer pings.Wait()
	defer p.cancel()
	for silent := time.Duration(0); silent < wire.Extend(closeAfter*tick, p.roundTrip()); {
		adapt(time.Now(), p.roundTrip())
		pings.Go(func() {
			// Ping's own result starts late, and can be close to zero.
			began := time.Now()
			if _, err := p.streams.Ping(); err == nil {
				p.recordRTT(time.Since(began))
			}
		})
		if !wait.Sleep(p.ctx, idleProbe) {
			return
		}
		silent += idleProbe
		if conn.active.Swap(false) {
			silent = 0
		}
	}
}
