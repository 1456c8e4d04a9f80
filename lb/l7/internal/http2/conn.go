package http2

import (
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/silence"
	"causeway/lb/l7/internal/transport"
)

const (
	readBytes = 32 << 10
	// DATA is paused when an output buffer reaches outHighWater bytes, and resumes
	// below outLowWater.
	outHighWater, outLowWater = 128 << 10, 32 << 10
	// maxOutput is the output size at which a peer that does not read is
	// disconnected. Headers have no flow control, so a burst of requests or
	// errors with large metadata has to fit.
	maxOutput = 32 << 20
	// Connection-level receive windows. They are replenished, connUpdate bytes at
	// a time, as soon as the data is in the streams' buffers, so only the streams'
	// windows limit memory. A client's has room for all the growth of those.
	connWindow, backendWindow = 4<<20 + maxExtraPerClient, 1 << 30
	connUpdate                = 1 << 20
	// lingerTime is how long a peer has to close its side after ours. If it sent
	// a frame after a full close, the TCP reset would discard unsent responses.
	lingerTime = time.Second
)

// connHandler is the behavior that differs between client and backend connections.
// The connection's reader calls its methods without holding a lock.
type connHandler interface {
	headers(b *batch, id uint32, last bool, fields []hpack.HeaderField, tooLarge bool) *connError
	data(b *batch, id uint32, last bool, data []byte, padding int) *connError
	reset(b *batch, id uint32, c code) *connError
	goAway(b *batch, last uint32, c code)
	settingsApplied(b *batch) // the peer's SETTINGS have been applied
	settingsAcked()           // the peer has acknowledged our SETTINGS
	pingAcked(b *batch, data []byte)
	neverOpened(id uint32) bool // whether the stream was never opened
	pump(b *batch, s *stream)
	// window and streamID require the stream's lock. streamID returns 0 if the
	// stream has left this connection.
	window(s *stream) *int64
	streamID(s *stream) uint32
	// streamError handles a stream error that the peer has caused.
	streamError(b *batch, s *stream, id uint32, c code) *connError
}

// conn is an HTTP/2 connection from a client or to a backend. Lock order:
// stream, pool, connection. Two locks of the same kind are never held at once.
type conn struct {
	socket  net.Conn
	io      transport.Socket
	handler connHandler
	limits  *exchange.Limits
	acks    *silence.Conn // nil for a client

	// Owned by the reader.
	preread  []byte
	buf      []byte
	r, w     int
	pooled   *[readBytes]byte
	readFunc func(uintptr) bool
	readErr  error
	dec      *hpack.Decoder
	fields   []hpack.HeaderField
	listSize int
	// Limits on a header block's size, fields and frames.
	headerBytes, headerFields, maxBlockFrames int
	maxBlockBytes                             int // limit on the encoded block; 0 means none
	tooLarge                                  bool
	block                                     []byte // an incomplete header block
	blockID                                   uint32
	blockLast                                 bool
	blockFrameCount                           int
	recvWindow                                int // remaining connection-level receive window
	recvUnacked                               int
	gotSettings                               bool // the peer's SETTINGS have arrived
	gotPing                                   bool // the last read had a PING
	gotMessage                                bool // the last read had HEADERS or DATA
	overheadFrames                            int
	overheadSince                             time.Time
	settingsSent                              time.Time    // when our SETTINGS were sent
	credit                                    int          // control frames earned by messages, which are not overhead
	grpcClient                                bool         // the peer has made a gRPC call
	blockStarted                              atomic.Int64 // start of an incomplete block, in Unix nanoseconds

	keepalive atomic.Bool  // the peer has sent a PING since the last sweep
	gotData   atomic.Bool  // data has arrived since the last sweep
	rtt       atomic.Int64 // RTT in nanoseconds; 0 if unknown

	mu             sync.Mutex
	out            output
	spare          []byte
	bytesWritten   int64 // bytes handed to the socket, excluding failed writes
	flushing       bool
	yielded        bool // a relay has yielded, and flushes when it resumes
	writeFunc      func(uintptr) bool
	writing        []byte
	wrote          int
	writeErr       error
	dead           bool
	closing        bool // half-close once the output is written
	enc            *encoder
	tableSize      uint32 // size of enc's dynamic table, in bytes
	window         int64  // connection-level send window
	initialWindow  int64  // the peer's initial stream window
	frameSize      int
	messages       int                  // HEADERS and DATA frames sent since the last spendCredit
	peerMaxStreams int                  // the peer's limit on concurrent streams
	blocked        map[*stream]struct{} // waiting for the connection window, or for room in out
	headersBlocked bool                 // one of them has a large header block, which needs no window
	streams        map[uint32]*stream
	idleSince      time.Time // when the last stream ended
}

type output struct{ buf []byte }

// bulk is an output buffer with room for outHighWater bytes of DATA. Bulks are
// pooled, because growing a buffer costs more than filling it.
type bulk [outHighWater + 2*maxFrame]byte

var bulks = sync.Pool{New: func() any { return new(bulk) }}

// toBulk switches to a bulk buffer if a large DATA frame of n bytes does not fit.
func (o *output) toBulk(n int) {
	if n > maxFrame/2 && cap(o.buf)-len(o.buf) < n && cap(o.buf) < len(bulk{}) {
		o.buf = append(bulks.Get().(*bulk)[:0], o.buf...)
	}
}

func (o *output) Write(p []byte) (int, error) {
	o.buf = append(o.buf, p...)
	return len(p), nil
}

var readPool = sync.Pool{New: func() any { return new([readBytes]byte) }}

func (c *conn) init(conn net.Conn, e connHandler, limits *exchange.Limits) {
	c.socket = conn
	c.handler = e
	c.limits = limits
	c.headerBytes = limits.HeaderBytes
	c.headerFields = limits.HeaderFields
	c.maxBlockFrames = maxRequestFrames
	c.io = transport.SocketOf(conn)
	c.readFunc = c.readReady
	c.writeFunc = c.writeReady
	c.recvWindow = connWindow
	c.window = defaultWindow
	c.initialWindow = defaultWindow
	c.frameSize = maxFrame
	c.peerMaxStreams = defaultStreams
	c.streams = map[uint32]*stream{}
	c.enc = newEncoder(&c.out)
	c.tableSize = maxTableSize
	c.dec = hpack.NewDecoder(maxTableSize, c.emit)
	c.settingsSent = time.Now()
	c.overheadSince = c.settingsSent
	c.idleSince = c.settingsSent
}

// withRTT extends the timeout for a peer's reaction by the time that the socket's
// send buffer takes to drain over a lossy path. The RTT is capped, because the
// peer can inflate it.
func (c *conn) withRTT(timeout time.Duration) time.Duration {
	return timeout + 16*min(time.Duration(c.rtt.Load()), time.Second)
}

func (c *conn) emit(f hpack.HeaderField) {
	c.listSize += int(f.Size())
	if (c.headerBytes > 0 && c.listSize > c.headerBytes) || (c.headerFields > 0 && len(c.fields) >= c.headerFields) {
		c.tooLarge = true
		c.dec.SetEmitEnabled(false) // The rest matters only to the decoder's table.
		return
	}
	c.fields = append(c.fields, f)
}

// run reads and handles frames until the connection ends, and returns the cause.
func (c *conn) run() error {
	var b batch
	defer c.releaseBuffer()
	for {
		c.gotPing = false
		c.gotMessage = false
		f := c.consume(&b)
		if c.gotPing && !c.gotMessage {
			b.add(c)
		}
		if b.hasOtherStreams() {
			// Let other ready readers add their frames to the same writes,
			// which are half the cost of a call.
			runtime.Gosched()
		}

		b.flush()
		if f != nil {
			c.mu.Lock()
			c.out.buf = appendGoAway(c.out.buf, c.lastSeen(), f.code, f.text)
			c.closing = true
			c.mu.Unlock()
			c.flush()
			return f
		}

		if err := c.fill(); err != nil {
			return err
		}

		c.acks.Received()
		if !c.gotData.Load() {
			c.gotData.Store(true)
		}
	}
}

func (c *conn) lastSeen() uint32 {
	if c, ok := c.handler.(*client); ok {
		return c.lastID
	}
	return 0
}

// fill reads once. If no partial frame is pending, it waits without a buffer.
func (c *conn) fill() error {
	if c.r == c.w {
		c.r = 0
		c.w = 0
		c.releaseBuffer()
	} else if c.r > 0 {
		copy(c.buf, c.buf[c.r:c.w])
		c.r, c.w = 0, c.w-c.r
	}

	if len(c.preread) > 0 {
		c.needBuffer()
		n := copy(c.buf[c.w:], c.preread)
		c.preread = c.preread[n:]
		c.w += n
		if len(c.preread) == 0 {
			c.preread = nil
		}
		return nil
	}

	if c.io.Raw == nil {
		c.needBuffer()
		n, err := c.socket.Read(c.buf[c.w:])
		c.w += n
		if n > 0 {
			return nil
		}
		return err
	}

	c.readErr = nil
	if err := c.io.Raw.Read(c.readFunc); err != nil {
		return err
	}
	return c.readErr
}

func (c *conn) needBuffer() {
	if c.pooled == nil {
		c.pooled = readPool.Get().(*[readBytes]byte)
		c.buf = c.pooled[:]
	}
}

func (c *conn) releaseBuffer() {
	if c.pooled != nil && c.r == c.w {
		readPool.Put(c.pooled)
		c.pooled = nil
		c.buf = nil
	}
}

func (c *conn) readReady(fd uintptr) bool {
	c.needBuffer()
	n, err := c.io.Receive(fd, c.buf[c.w:])
	if err == transport.ErrAgain {
		c.releaseBuffer()
		return false
	}
	c.w += n
	c.readErr = err
	return true
}

// batch holds the work that a goroutine defers until it holds no locks: flushing
// the connections that it wrote to, and giving free slots to waiting streams.
type batch struct {
	conns []*conn
	pools []*pool
}

func (b *batch) add(c *conn) {
	if slices.Contains(b.conns, c) {
		return
	}
	b.conns = append(b.conns, c)
}

// hasOtherStreams reports whether other streams are active on the batch's
// connections.
func (b *batch) hasOtherStreams() bool {
	if len(b.conns) != 1 {
		return len(b.conns) > 1
	}
	c := b.conns[0]
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.streams) > 1
}

func (b *batch) flush() {
	for len(b.pools)+len(b.conns) > 0 {
		for len(b.pools) > 0 {
			p := b.pools[len(b.pools)-1]
			b.pools = b.pools[:len(b.pools)-1]
			p.serve(b)
		}
		// The list can grow during the loop.
		for i := 0; i < len(b.conns); i++ {
			c := b.conns[i]
			b.conns[i] = nil
			if c.flush() {
				c.resume(b)
			}
		}
		b.conns = b.conns[:0]
	}
}

// flush writes as much as the socket accepts. If another goroutine is already
// writing, it leaves the output to that one. It reports whether blocked streams
// can resume.
func (c *conn) flush() (resume bool) {
	c.mu.Lock()
	if c.flushing || c.dead || (len(c.out.buf) == 0 && !c.closing) {
		c.mu.Unlock()
		return false
	}

	c.flushing = true
	for c.hasOutput() {
		taken := c.takeOutput()
		c.mu.Unlock()
		n, err := c.writeSome(taken)

		c.mu.Lock()
		if err != nil {
			full := err == transport.ErrAgain
			if full {
				go c.writeRest(taken, n)
			} else {
				c.flushing = false
				c.bytesWritten -= int64(len(taken) - n)
			}
			c.mu.Unlock()
			if !full {
				c.closeNow()
			}
			return false
		}
		c.keepSpare(taken)
	}

	c.finishFlush()
	resume = len(c.blocked) > 0 && (c.window > 0 || c.headersBlocked)
	c.mu.Unlock()
	return resume
}

// hasOutput reports whether the writer has more output. That can be a GOAWAY
// from a reader that has since cleaned up. c.mu must be held.
func (c *conn) hasOutput() bool { return len(c.out.buf) > 0 && (!c.dead || c.closing) }

// takeOutput removes and returns the pending output. c.mu must be held.
func (c *conn) takeOutput() []byte {
	taken := c.out.buf
	c.out.buf = c.spare[:0]
	c.spare = nil
	c.bytesWritten += int64(len(taken))
	return taken
}

func (c *conn) keepSpare(b []byte) {
	switch {
	case cap(b) <= 64<<10:
		c.spare = b[:0]
	case cap(b) == len(bulk{}):
		bulks.Put((*bulk)(b[:cap(b)]))
	}
}

// finishFlush is called when all output has been written. c.mu must be held.
func (c *conn) finishFlush() {
	c.flushing = false
	if c.closing {
		if tcp, ok := c.socket.(interface{ CloseWrite() error }); ok {
			tcp.CloseWrite() //nolint:errcheck // It is closed anyway.
			c.socket.SetReadDeadline(time.Now().Add(c.withRTT(lingerTime)))
		} else {
			c.socket.Close()
		}
	}
}

// writeSome writes without blocking. It returns transport.ErrAgain after a
// partial write.
func (c *conn) writeSome(p []byte) (int, error) {
	if c.io.Raw == nil {
		return 0, transport.ErrAgain
	}
	c.writing = p
	c.wrote = 0
	c.writeErr = nil
	if err := c.io.Raw.Write(c.writeFunc); err != nil {
		return c.wrote, err
	}
	return c.wrote, c.writeErr
}

func (c *conn) writeReady(fd uintptr) bool {
	c.wrote, c.writeErr = c.io.Send(fd, c.writing)
	return true
}

// writeRest finishes a partial write with blocking writes, and resumes the
// streams that waited for room.
func (c *conn) writeRest(taken []byte, n int) {
	rest := taken[n:]
	for {
		if n, err := c.socket.Write(rest); err != nil {
			c.mu.Lock()
			c.flushing = false
			c.bytesWritten -= int64(len(rest) - n)
			c.mu.Unlock()
			c.closeNow()
			return
		}

		c.mu.Lock()
		c.keepSpare(taken)
		resume := len(c.blocked) > 0 && len(c.out.buf) < outLowWater
		c.mu.Unlock()

		var b batch
		if resume {
			c.resume(&b)
		}

		// This flushes only the other connections, since c.flushing is still set.
		b.flush()
		c.mu.Lock()
		if !c.hasOutput() {
			c.finishFlush()
			c.mu.Unlock()
			return
		}

		taken = c.takeOutput()
		rest = taken
		c.mu.Unlock()
	}
}

// closeNow closes the connection immediately. Its reader cleans up.
func (c *conn) closeNow() {
	if c, ok := c.handler.(*client); ok {
		c.closeNow()
		return
	}
	c.socket.Close()
}

// resume pumps the streams that waited for the connection window or for room in
// the output.
func (c *conn) resume(b *batch) {
	c.mu.Lock()
	list := c.blocked
	c.blocked = nil
	c.headersBlocked = false
	c.mu.Unlock()
	for s := range list {
		s.mu.Lock()
		c.handler.pump(b, s)
		s.mu.Unlock()
	}
}

// blockStream blocks s until the connection can send more. c.mu must be held.
func (c *conn) blockStream(s *stream) {
	if c.blocked == nil {
		c.blocked = map[*stream]struct{}{}
	}
	c.blocked[s] = struct{}{}
}

// queueControlFrame appends a control frame to the output.
func (c *conn) queueControlFrame(b *batch, frame func([]byte) []byte) {
	c.mu.Lock()
	if !c.dead {
		c.out.buf = frame(c.out.buf)
	}
	c.mu.Unlock()
	b.add(c)
}

// sendHeaders queues a header block. c.mu must be held.
func (c *conn) sendHeaders(id uint32, fields []hpack.HeaderField, last bool) {
	if c.dead {
		return
	}

	c.messages++
	start := len(c.out.buf)
	flags := byte(flagEndHeaders)
	if last {
		flags |= flagEndStream
	}

	c.out.buf = appendHead(c.out.buf, 0, frameHeaders, flags, id)
	for i := range fields {
		c.enc.write(&fields[i])
	}

	n := len(c.out.buf) - start - frameHeaderLen
	if n <= c.frameSize {
		c.out.buf[start], c.out.buf[start+1], c.out.buf[start+2] = byte(n>>16), byte(n>>8), byte(n)
		return
	}

	block := append([]byte(nil), c.out.buf[start+frameHeaderLen:]...)
	c.out.buf = c.out.buf[:start]
	for kind, flags := frameHeaders, flags&flagEndStream; len(block) > 0; kind, flags = frameContinuation, 0 {
		part := block[:min(len(block), c.frameSize)]
		block = block[len(part):]
		if len(block) == 0 {
			flags |= flagEndHeaders
		}
		c.out.buf = append(appendHead(c.out.buf, len(part), kind, flags, id), part...)
	}
}

// sendData queues as much data as both windows allow, and returns the byte
// count. c.mu must be held.
func (c *conn) sendData(s *stream, id uint32, data []byte, window *int64, last bool) (sent int) {
	for len(data) > 0 {
		if c.dead {
			return sent
		}

		n := int(min(int64(len(data)), *window, c.window, int64(c.frameSize)))
		if len(c.out.buf) >= outHighWater || n <= 0 {
			if *window > 0 {
				c.blockStream(s)
			}
			return sent
		}

		flags := byte(0)
		if last && n == len(data) {
			flags = flagEndStream
		}

		c.out.toBulk(frameHeaderLen + n)
		c.out.buf = append(appendHead(c.out.buf, n, frameData, flags, id), data[:n]...)
		*window -= int64(n)
		c.window -= int64(n)
		c.messages++
		data = data[n:]
		sent += n
	}
	return sent
}

// removeStream removes a stream from the connection. c.mu must be held.
func (c *conn) removeStream(id uint32) {
	delete(c.streams, id)
	if len(c.streams) == 0 {
		c.idleSince = time.Now()
	}
}

// markDead marks the connection dead, and returns its streams.
func (c *conn) markDead() []*stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dead = true
	var list []*stream
	for _, s := range c.streams {
		list = append(list, s)
	}
	clear(c.streams)
	c.blocked = nil
	return list
}
