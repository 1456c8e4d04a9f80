package relay

import (
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

// Limits of a TCP link's queue. Dropping early tells the pods' own TCP to slow
// down, and a long queue would only add latency. Data may wait for maxQueueDelay
// plus the round trip that it takes to recover a lost segment.
const (
	maxQueuedBytes   = 4 << 20
	maxQueuedRecords = 1024
	maxQueueDelay    = 100 * time.Millisecond
)

var errQueueFull = errors.New("the link's queue is full")

type record struct {
	bytes  []byte
	frames int // 0 for padding, which is never dropped
	queued time.Time
}

var records = sync.Pool{New: func() any { return new(record) }}

func newRecord(h wire.Header, run wire.Run) *record {
	r := records.Get().(*record)
	r.bytes, r.frames, r.queued = wire.AppendRecord(r.bytes[:0], h, run), run.Len(), time.Now()
	return r
}

// tcpCarrier carries a path over TLS. Probes overtake queued datagrams.
type tcpCarrier struct {
	path          *path
	conn          *tls.Conn
	socket        *tcpSocket
	data, signals chan *record
	queued        atomic.Int64 // bytes in data
	// relayed has the datagrams of other clusters, if one end is a hub.
	relayed *fairQueue
}

// carryOverTLS makes conn, which must be on a corkable, the carrier of a path.
func carryOverTLS(p *path, conn *tls.Conn, socket *tcpSocket) *tcpCarrier {
	c := &tcpCarrier{
		path: p, conn: conn, socket: socket, data: make(chan *record, maxQueuedRecords), signals: make(chan *record, 64),
		relayed: newFairQueue(),
	}
	p.carrier = c
	return c
}

func (c *tcpCarrier) send(h wire.Header, run wire.Run) error {
	if h.Kind == wire.Handover || h.Kind == wire.Relayed {
		for _, r := range c.relayed.push(h.Peer, newRecord(h, run)) {
			c.drop(r)
		}
		return nil
	}
	queue := c.signals
	size := int64(0)
	if h.HasDatagram() || h.Kind == wire.Padding {
		queue = c.data
		size = int64(len(run.Bytes))
		if c.queued.Load() > maxQueuedBytes {
			return errQueueFull
		}
	}
	r := newRecord(h, run)
	if h.Kind == wire.Padding {
		r.frames = 0
	}
	if size > 0 {
		size = int64(len(r.bytes))
	}
	select {
	case queue <- r:
		c.queued.Add(size)
		return nil
	default:
		records.Put(r)
		return errQueueFull
	}
}

// run moves records until the path closes.
func (c *tcpCarrier) run() {
	var writer sync.WaitGroup
	defer writer.Wait()
	defer c.path.cancel()
	writer.Go(func() {
		defer c.path.cancel()
		for c.write() == nil {
		}
	})
	for buf := make([]byte, wire.MaxRun); ; {
		h, run, err := wire.ReadRecord(c.conn, buf)
		if err != nil {
			return
		}
		c.path.deliver(h, run)
	}
}

// write waits for a record, and sends it with those that are queued behind it.
func (c *tcpCarrier) write() error {
	cork := c.conn.NetConn().(*corkable)
	batch := int(c.socket.unsent.Load())
	for written := 0; written == 0 || (written < batch && c.pending()); {
		r := c.next()
		if r == nil {
			return net.ErrClosed
		}
		cork.hold()
		_, err := c.conn.Write(r.bytes)
		written += len(r.bytes)
		records.Put(r)
		if err != nil {
			return err
		}
	}
	return cork.flush()
}

func (c *tcpCarrier) pending() bool { return len(c.signals)+len(c.data) > 0 || !c.relayed.empty() }

// stale reports whether a record has waited for too long.
func (c *tcpCarrier) stale(r *record) bool {
	waited := time.Since(r.queued) - maxQueueDelay
	return r.frames > 0 && waited > 0 && waited > c.path.roundTrip()
}

func (c *tcpCarrier) drop(r *record) {
	c.path.drops.add(dropCongested, r.frames)
	records.Put(r)
}

// next returns the next record to send, or nil if the path is closed.
func (c *tcpCarrier) next() *record {
	for {
		if len(c.signals) > 0 {
			return <-c.signals
		}
		select {
		case r := <-c.signals:
			return r
		case r := <-c.data:
			c.queued.Add(-int64(len(r.bytes)))
			if len(c.data) == 0 || !c.stale(r) {
				return r
			}
			c.drop(r)
		case <-c.relayed.ready:
			switch r, more := c.relayed.pop(); {
			case r == nil:
			case more && c.stale(r):
				c.drop(r)
			default:
				return r
			}
		case <-c.path.ctx.Done():
			return nil
		}
	}
}

// corkable can collect writes. crypto/tls writes each record of 16 KiB
// separately, and system calls are most of a link's cost.
type corkable struct {
	net.Conn
	mu      sync.Mutex
	holding bool
	held    []byte
}

func (c *corkable) hold() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holding = true
}

func (c *corkable) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.holding {
		return c.Conn.Write(b)
	}
	c.held = append(c.held, b...)
	return len(b), nil
}

func (c *corkable) flush() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.Conn.Write(c.held)
	c.holding = false
	c.held = c.held[:0]
	return err
}
