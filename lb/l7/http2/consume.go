package http2

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"
)

// consume handles all complete frames in the read buffer.
func (c *conn) consume(b *batch) *fault {
	for c.w-c.r >= frameHead {
		h := c.buf[c.r:c.w]
		length := int(h[0])<<16 | int(h[1])<<8 | int(h[2])
		if length > maxFrame {
			return &fault{codeFrameSize, "a frame longer than was allowed"}
		}
		if len(h) < frameHead+length {
			return nil
		}
		c.r += frameHead + length
		if f := c.frame(b, h[3], h[4], binary.BigEndian.Uint32(h[5:])&lastStreamID,
			h[frameHead:frameHead+length]); f != nil {
			return f
		}
	}
	return nil
}

func (c *conn) frame(b *batch, kind, flags byte, id uint32, p []byte) *fault {
	if !c.greeted && kind != frameSettings {
		return &fault{codeProtocol, "the first frame is not SETTINGS"}
	}
	if c.blockID != 0 && (kind != frameContinuation || id != c.blockID) {
		return &fault{codeProtocol, "a header block is interrupted"}
	}
	switch kind {
	case frameData:
		return c.onData(b, flags, id, p)
	case frameHeaders:
		return c.onHeaders(b, flags, id, p)
	case frameContinuation:
		if c.blockID == 0 {
			return &fault{codeProtocol, "CONTINUATION of nothing"}
		}
		return c.addBlock(b, p, flags&flagEndHeaders != 0)
	case framePriority:
		switch {
		case id == 0:
			return &fault{codeProtocol, "PRIORITY of stream 0"}
		case len(p) != 5:
			c.queueControlFrame(b, func(o []byte) []byte { return appendReset(o, id, codeFrameSize) })
		case binary.BigEndian.Uint32(p)&lastStreamID == id:
			c.queueControlFrame(b, func(o []byte) []byte { return appendReset(o, id, codeProtocol) })
		}
		return c.spendCredit()
	case frameReset:
		switch {
		case len(p) != 4:
			return &fault{codeFrameSize, "RST_STREAM of a wrong length"}
		case c.grpcClient && id%2 == 1:
			// gRPC's C core resets a call that is canceled before its HEADERS are
			// written (grpc/grpc#19655). The connection error that RFC 9113, 6.4
			// prescribes would fail all other calls of the channel.
		case id == 0 || c.end.unknown(id):
			return &fault{codeProtocol, "RST_STREAM of an idle stream"}
		}
		return c.end.reset(b, id, code(binary.BigEndian.Uint32(p)))
	case frameSettings:
		return c.onSettings(b, flags, id, p)
	case framePush:
		return &fault{codeProtocol, "PUSH_PROMISE is not allowed"}
	case framePing:
		switch {
		case id != 0:
			return &fault{codeProtocol, "PING on a stream"}
		case len(p) != 8:
			return &fault{codeFrameSize, "PING of a wrong length"}
		case flags&flagAck != 0:
			c.end.pong(b, p)
		default:
			c.acknowledge(p)
		}
		return c.spendCredit()
	case frameGoAway:
		switch {
		case id != 0:
			return &fault{codeProtocol, "GOAWAY on a stream"}
		case len(p) < 8:
			return &fault{codeFrameSize, "GOAWAY of a wrong length"}
		}
		c.end.goAway(b, binary.BigEndian.Uint32(p)&lastStreamID, code(binary.BigEndian.Uint32(p[4:])))
		return c.countOverhead()
	case frameWindow:
		return c.onWindow(b, id, p)
	}
	return c.countOverhead()
}

// acknowledge queues a PING ack. It is flushed immediately, unless the PING
// came with a message, as gRPC peers send them. The ack then goes out with the
// next write or sweep, because a separate write would wake the peer twice.
func (c *conn) acknowledge(ping []byte) {
	c.pinged = true
	if !c.keepalive.Load() {
		c.keepalive.Store(true)
	}
	c.mu.Lock()
	if !c.dead {
		c.out.buf = appendPing(c.out.buf, true, ping)
	}
	c.mu.Unlock()
}

const (
	// A peer may send maxOverhead overhead frames per overheadInterval.
	maxOverhead      = 10_000
	overheadInterval = 10 * time.Second
	// creditPerMessage is the number of control frames allowed per message
	// before they count as overhead. Real peers send one or two.
	creditPerMessage = 4
)

// spendCredit counts a control frame that normally accompanies messages, as
// overhead once the credit is used up. gRPC peers send one PING per RTT while
// receiving data, and any peer may send WINDOW_UPDATE or RST_STREAM for a
// stream that has just ended (RFC 9113, 5.1).
func (c *conn) spendCredit() *fault {
	c.mu.Lock()
	c.credit = min(c.credit+c.messages*creditPerMessage, maxOverhead)
	c.messages = 0
	full := len(c.out.buf) > outMost
	c.mu.Unlock()
	if c.credit > 0 && !full {
		c.credit--
		return nil
	}
	return c.countOverhead()
}

// countOverhead counts a frame that costs work but makes no progress, and fails
// on a flood.
func (c *conn) countOverhead() *fault {
	if c.overheadFrames++; c.overheadFrames > maxOverhead {
		if now := time.Now(); now.Sub(c.since) > overheadInterval {
			c.since, c.overheadFrames = now, 0
		} else {
			return &fault{codeCalm, "too many frames that make no progress"}
		}
	}
	c.mu.Lock()
	full := len(c.out.buf) > outMost
	c.mu.Unlock()
	if full {
		return &fault{codeCalm, "replies to frames are not being read"}
	}
	return nil
}

func (c *conn) onData(b *batch, flags byte, id uint32, p []byte) *fault {
	if id == 0 || c.end.unknown(id) {
		return &fault{codeProtocol, "DATA on an idle stream"}
	}
	c.spoken = true
	if c.available -= len(p); c.available < 0 {
		return &fault{codeFlow, "more DATA than the connection's window"}
	}
	if c.unreturned += len(p); c.unreturned >= connWindow/4 {
		n := c.unreturned
		c.queueControlFrame(b, func(o []byte) []byte { return appendWindow(o, 0, n) })
		c.available, c.unreturned = c.available+n, 0
	}
	data, f := unpad(flags, p)
	if f != nil {
		return f
	}
	last := flags&flagEndStream != 0
	if len(data) == 0 && !last {
		if f := c.spendCredit(); f != nil {
			return f
		}
	} else {
		c.credit += creditPerMessage
	}
	return c.end.data(b, id, last, data, len(p)-len(data))
}

func (c *conn) onHeaders(b *batch, flags byte, id uint32, p []byte) *fault {
	if id == 0 {
		return &fault{codeProtocol, "HEADERS on stream 0"}
	}
	p, f := unpad(flags, p)
	if f != nil {
		return f
	}
	if flags&flagPriority != 0 {
		if len(p) < 5 {
			return &fault{codeFrameSize, "HEADERS too short for their priority"}
		}
		if binary.BigEndian.Uint32(p)&lastStreamID == id {
			return &fault{codeProtocol, "a stream that depends on itself"}
		}
		p = p[5:]
	}
	c.blockID, c.blockLast, c.frames, c.block = id, flags&flagEndStream != 0, 0, c.block[:0]
	return c.addBlock(b, p, flags&flagEndHeaders != 0)
}

// Limits on the frames per header block, which bound a flood of empty
// CONTINUATION frames. Up to these limits, 1 MiB for a client and 4 MiB for a
// backend, an oversized block is still decoded: skipping it would corrupt the
// HPACK state for all later blocks.
const requestFrames, answerFrames = 64, 256

// addBlock adds a header block fragment, and handles the block when it is complete.
func (c *conn) addBlock(b *batch, p []byte, whole bool) *fault {
	if c.frames++; c.frames > c.blockFrames || c.blockBytes > 0 && len(c.block) > c.blockBytes {
		return &fault{codeCalm, "a header block that is too long"}
	}
	// Copy the fragment. The decoder retains its last input, which would pin
	// the whole read buffer.
	c.block = append(c.block, p...)
	if !whole {
		if c.frames == 1 {
			c.headBegan.Store(time.Now().UnixNano())
		}
		return nil
	}
	if c.frames > 1 {
		c.headBegan.Store(0)
	}
	c.credit += creditPerMessage
	c.spoken = true
	id := c.blockID
	c.blockID = 0
	c.fields, c.listSize, c.tooLarge = c.fields[:0], 0, false
	c.dec.SetEmitEnabled(true)
	_, err := c.dec.Write(c.block)
	if err == nil {
		err = c.dec.Close()
	}
	if err != nil {
		return &fault{codeCompression, "a header block that can't be decoded"}
	}
	f := c.end.headers(b, id, c.blockLast, c.fields, c.tooLarge)
	clear(c.fields)
	if cap(c.block) > 4096 {
		c.forgetBlock()
	}
	return f
}

// aMethod is a header block without side effects: one static table entry.
var aMethod = []byte{0x82}

// forgetBlock frees the last header block.
func (c *conn) forgetBlock() {
	c.block = nil
	c.dec.SetEmitEnabled(false)
	c.dec.Write(aMethod) //nolint:errcheck // It is well-formed.
	c.dec.Close()        //nolint:errcheck
}

func (c *conn) onSettings(b *batch, flags byte, id uint32, p []byte) *fault {
	switch {
	case id != 0:
		return &fault{codeProtocol, "SETTINGS on a stream"}
	case flags&flagAck != 0 && len(p) != 0 || len(p)%6 != 0:
		return &fault{codeFrameSize, "SETTINGS of a wrong length"}
	case flags&flagAck != 0 && !c.greeted:
		return &fault{codeProtocol, "the first frame is not SETTINGS"}
	case flags&flagAck != 0:
		c.end.acknowledged()
		if c.trip.Load() == 0 {
			c.trip.Store(int64(time.Since(c.began)))
		}
		return c.countOverhead()
	}
	c.greeted = true
	window := c.initial // Only the reader changes it.
	for ; len(p) > 0; p = p[6:] {
		name, v := binary.BigEndian.Uint16(p), binary.BigEndian.Uint32(p[2:])
		if name == settingWindow {
			window = int64(v)
		}
		if f := c.set(name, v); f != nil {
			return f
		}
	}
	// Other goroutines keep sending, and the peer may enforce its old window
	// until it gets the ack. So apply a smaller window before the ack, and a
	// larger one after.
	if f := c.setInitial(b, min(window, c.initial)); f != nil {
		return f
	}
	c.queueControlFrame(b, func(o []byte) []byte { return appendHead(o, 0, frameSettings, flagAck, 0) })
	if f := c.setInitial(b, window); f != nil {
		return f
	}
	c.resume(b)
	c.end.settled(b)
	return c.countOverhead()
}

// set validates a setting and applies it, except for the initial window.
func (c *conn) set(name uint16, v uint32) *fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch name {
	case settingTableSize:
		c.tableSize = min(v, mostTable)
		c.enc.limit(c.tableSize)
	case settingPush:
		if v > 1 {
			return &fault{codeProtocol, "ENABLE_PUSH is neither 0 nor 1"}
		}
	case settingStreams:
		c.most = int(min(v, 1<<20))
	case settingFrameSize:
		if v < maxFrame || v > 1<<24-1 {
			return &fault{codeProtocol, "MAX_FRAME_SIZE out of its range"}
		}
	case settingWindow:
		if v > maxWindow {
			return &fault{codeFlow, "INITIAL_WINDOW_SIZE out of its range"}
		}
	}
	return nil
}

// setInitial changes the initial stream window, and adjusts open streams by the
// difference.
func (c *conn) setInitial(b *batch, window int64) *fault {
	more := window - c.initial
	if more == 0 {
		return nil
	}
	c.mu.Lock()
	c.initial = window
	all := slices.Collect(maps.Values(c.streams))
	c.mu.Unlock()
	for _, s := range all {
		if f := c.widen(b, s, more, nil); f != nil {
			return f
		}
	}
	return nil
}

func (c *conn) onWindow(b *batch, id uint32, p []byte) *fault {
	if len(p) != 4 {
		return &fault{codeFrameSize, "WINDOW_UPDATE of a wrong length"}
	}
	n := int64(binary.BigEndian.Uint32(p) & maxWindow)
	if id != 0 {
		if c.end.unknown(id) {
			return &fault{codeProtocol, "WINDOW_UPDATE of an idle stream"}
		}
		c.mu.Lock()
		s := c.streams[id]
		c.mu.Unlock()
		if s == nil {
			return c.spendCredit()
		}
		if n == 0 {
			return c.end.faulty(b, s, id, codeProtocol)
		}
		bad := codeFlow
		return c.widen(b, s, n, &bad)
	}
	if n == 0 {
		return &fault{codeProtocol, "WINDOW_UPDATE of nothing"}
	}
	c.mu.Lock()
	c.window += n
	over, resume := c.window > maxWindow, len(c.blocked) > 0
	c.mu.Unlock()
	if over {
		return &fault{codeFlow, "the connection's window overflows"}
	}
	if resume {
		c.resume(b)
	}
	return nil
}

// widen adds n to a stream's send window. For a WINDOW_UPDATE, stream is the
// stream error code for an overflow. For SETTINGS it is nil: an overflow is
// then a connection error, and the stream waits for resume.
func (c *conn) widen(b *batch, s *stream, n int64, stream *code) *fault {
	s.mu.Lock()
	id := c.end.number(s)
	if id == 0 {
		s.mu.Unlock()
		return nil
	}
	w := c.end.window(s)
	*w += n
	over := *w > maxWindow
	switch {
	case over:
	case stream == nil:
		c.mu.Lock()
		c.wait(s)
		c.mu.Unlock()
	default:
		c.end.pump(b, s)
	}
	s.mu.Unlock()
	if !over {
		return nil
	}
	if stream == nil {
		return &fault{codeFlow, "a stream's window overflows"}
	}
	return c.end.faulty(b, s, id, *stream)
}
