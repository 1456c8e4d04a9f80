package http2

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"
)

// consume handles all complete frames in the read buffer.
func (c *conn) consume(b *batch) *connError {
	for c.w-c.r >= frameHeaderLen {
		h := c.buf[c.r:c.w]
		length := int(h[0])<<16 | int(h[1])<<8 | int(h[2])
		if length > maxFrame {
			return &connError{codeFrameSize, "a frame longer than was allowed"}
		}
		if len(h) < frameHeaderLen+length {
			return nil
		}
		c.r += frameHeaderLen + length
		if f := c.frame(b, h[3], h[4], binary.BigEndian.Uint32(h[5:])&lastStreamID,
			h[frameHeaderLen:frameHeaderLen+length]); f != nil {
			return f
		}
	}
	return nil
}

func (c *conn) frame(b *batch, kind, flags byte, id uint32, p []byte) *connError {
	if !c.gotSettings && kind != frameSettings {
		return &connError{codeProtocol, "the first frame is not SETTINGS"}
	}
	if c.blockID != 0 && (kind != frameContinuation || id != c.blockID) {
		return &connError{codeProtocol, "a header block is interrupted"}
	}

	switch kind {
	case frameData:
		return c.onData(b, flags, id, p)
	case frameHeaders:
		return c.onHeaders(b, flags, id, p)
	case frameContinuation:
		if c.blockID == 0 {
			return &connError{codeProtocol, "CONTINUATION of nothing"}
		}
		return c.addBlock(b, p, flags&flagEndHeaders != 0)
	case framePriority:
		switch {
		case id == 0:
			return &connError{codeProtocol, "PRIORITY of stream 0"}
		case len(p) != 5:
			c.queueControlFrame(b, func(o []byte) []byte {
				return appendReset(o, id, codeFrameSize)
			})
		case binary.BigEndian.Uint32(p)&lastStreamID == id:
			c.queueControlFrame(b, func(o []byte) []byte {
				return appendReset(o, id, codeProtocol)
			})
		}
		return c.spendCredit()
	case frameReset:
		switch {
		case len(p) != 4:
			return &connError{codeFrameSize, "RST_STREAM of a wrong length"}
		case c.grpcClient && id%2 == 1:
			// gRPC's C core resets a call that is canceled before its HEADERS are
			// written (grpc/grpc#19655). The connection error that RFC 9113, 6.4
			// prescribes would fail all other calls of the channel.
		case id == 0 || c.handler.neverOpened(id):
			return &connError{codeProtocol, "RST_STREAM of an idle stream"}
		}
		return c.handler.reset(b, id, code(binary.BigEndian.Uint32(p)))
	case frameSettings:
		return c.onSettings(b, flags, id, p)
	case framePush:
		return &connError{codeProtocol, "PUSH_PROMISE is not allowed"}
	case framePing:
		switch {
		case id != 0:
			return &connError{codeProtocol, "PING on a stream"}
		case len(p) != 8:
			return &connError{codeFrameSize, "PING of a wrong length"}
		case flags&flagAck != 0:
			c.handler.pingAcked(b, p)
		default:
			c.ackPing(p)
		}
		return c.spendCredit()
	case frameGoAway:
		switch {
		case id != 0:
			return &connError{codeProtocol, "GOAWAY on a stream"}
		case len(p) < 8:
			return &connError{codeFrameSize, "GOAWAY of a wrong length"}
		}
		c.handler.goAway(b, binary.BigEndian.Uint32(p)&lastStreamID, code(binary.BigEndian.Uint32(p[4:])))
		return c.countOverhead()
	case frameWindow:
		return c.onWindow(b, id, p)
	}
	return c.countOverhead()
}

// ackPing queues a PING ack. It is flushed immediately, unless the PING
// came with a message, as gRPC peers send them. The ack then goes out with the
// next write or sweep, because a separate write would wake the peer twice.
func (c *conn) ackPing(ping []byte) {
	c.gotPing = true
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
func (c *conn) spendCredit() *connError {
	c.mu.Lock()
	c.credit = min(c.credit+c.messages*creditPerMessage, maxOverhead)
	c.messages = 0
	full := len(c.out.buf) > maxOutput
	c.mu.Unlock()
	if c.credit > 0 && !full {
		c.credit--
		return nil
	}
	return c.countOverhead()
}

// countOverhead counts a frame that costs work but makes no progress, and fails
// on a flood.
func (c *conn) countOverhead() *connError {
	c.overheadFrames++
	if c.overheadFrames > maxOverhead {
		if now := time.Now(); now.Sub(c.overheadSince) > overheadInterval {
			c.overheadSince = now
			c.overheadFrames = 0
		} else {
			return &connError{codeEnhanceYourCalm, "too many frames that make no progress"}
		}
	}

	c.mu.Lock()
	full := len(c.out.buf) > maxOutput
	c.mu.Unlock()
	if full {
		return &connError{codeEnhanceYourCalm, "replies to frames are not being read"}
	}
	return nil
}

func (c *conn) onData(b *batch, flags byte, id uint32, p []byte) *connError {
	if id == 0 || c.handler.neverOpened(id) {
		return &connError{codeProtocol, "DATA on an idle stream"}
	}

	c.gotMessage = true
	c.recvWindow -= len(p)
	if c.recvWindow < 0 {
		return &connError{codeFlow, "more DATA than the connection's window"}
	}

	c.recvUnacked += len(p)
	if c.recvUnacked >= connUpdate {
		n := c.recvUnacked
		c.queueControlFrame(b, func(o []byte) []byte { return appendWindow(o, 0, n) })
		c.recvWindow += n
		c.recvUnacked = 0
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
	return c.handler.data(b, id, last, data, len(p)-len(data))
}

func (c *conn) onHeaders(b *batch, flags byte, id uint32, p []byte) *connError {
	if id == 0 {
		return &connError{codeProtocol, "HEADERS on stream 0"}
	}

	p, f := unpad(flags, p)
	if f != nil {
		return f
	}

	if flags&flagPriority != 0 {
		if len(p) < 5 {
			return &connError{codeFrameSize, "HEADERS too short for their priority"}
		}
		if binary.BigEndian.Uint32(p)&lastStreamID == id {
			return &connError{codeProtocol, "a stream that depends on itself"}
		}
		p = p[5:]
	}

	c.blockID = id
	c.blockLast = flags&flagEndStream != 0
	c.blockFrameCount = 0
	c.block = c.block[:0]
	return c.addBlock(b, p, flags&flagEndHeaders != 0)
}

// Limits on the frames per header block, which bound a flood of empty
// CONTINUATION frames. Up to these limits, 1 MiB for a client and 4 MiB for a
// backend, an oversized block is still decoded: skipping it would corrupt the
// HPACK state for all later blocks.
const maxRequestFrames, maxResponseFrames = 64, 256

// addBlock adds a header block fragment, and handles the block when it is complete.
func (c *conn) addBlock(b *batch, p []byte, whole bool) *connError {
	c.blockFrameCount++
	if c.blockFrameCount > c.maxBlockFrames ||
		(c.maxBlockBytes > 0 && len(c.block) > c.maxBlockBytes) {
		return &connError{codeEnhanceYourCalm, "a header block that is too long"}
	}

	// Copy the fragment. The decoder retains its last input, which would pin
	// the whole read buffer.
	c.block = append(c.block, p...)
	if !whole {
		if c.blockFrameCount == 1 {
			c.blockStarted.Store(time.Now().UnixNano())
		}
		return nil
	}

	if c.blockFrameCount > 1 {
		c.blockStarted.Store(0)
	}

	c.credit += creditPerMessage
	c.gotMessage = true
	id := c.blockID
	c.blockID = 0
	c.fields = c.fields[:0]
	c.listSize = 0
	c.tooLarge = false
	c.dec.SetEmitEnabled(true)
	_, err := c.dec.Write(c.block)
	if err == nil {
		err = c.dec.Close()
	}

	if err != nil {
		return &connError{codeCompression, "a header block that can't be decoded"}
	}

	f := c.handler.headers(b, id, c.blockLast, c.fields, c.tooLarge)
	clear(c.fields)
	if cap(c.block) > 4096 {
		c.releaseBlock()
	}
	return f
}

// noopBlock is a header block without side effects: one static table entry.
var noopBlock = []byte{0x82}

// releaseBlock frees the last header block.
func (c *conn) releaseBlock() {
	c.block = nil
	c.dec.SetEmitEnabled(false)
	c.dec.Write(noopBlock) //nolint:errcheck // It is well-formed.
	c.dec.Close()          //nolint:errcheck
}

func (c *conn) onSettings(b *batch, flags byte, id uint32, p []byte) *connError {
	switch {
	case id != 0:
		return &connError{codeProtocol, "SETTINGS on a stream"}
	case (flags&flagAck != 0 && len(p) != 0) || len(p)%6 != 0:
		return &connError{codeFrameSize, "SETTINGS of a wrong length"}
	case flags&flagAck != 0 && !c.gotSettings:
		return &connError{codeProtocol, "the first frame is not SETTINGS"}
	case flags&flagAck != 0:
		c.handler.settingsAcked()
		if c.rtt.Load() == 0 {
			c.rtt.Store(int64(time.Since(c.settingsSent)))
		}
		return c.countOverhead()
	}
	c.gotSettings = true
	window := c.initialWindow // Only the reader changes it.
	for ; len(p) > 0; p = p[6:] {
		name := binary.BigEndian.Uint16(p)
		v := binary.BigEndian.Uint32(p[2:])
		if name == settingWindow {
			window = int64(v)
		}
		if f := c.applySetting(name, v); f != nil {
			return f
		}
	}

	// Other goroutines keep sending, and the peer may enforce its old window
	// until it gets the ack. So apply a smaller window before the ack, and a
	// larger one after.
	if f := c.setInitialWindow(b, min(window, c.initialWindow)); f != nil {
		return f
	}

	c.queueControlFrame(b, func(o []byte) []byte {
		return appendHead(o, 0, frameSettings, flagAck, 0)
	})
	if f := c.setInitialWindow(b, window); f != nil {
		return f
	}

	c.resume(b)
	c.handler.settingsApplied(b)
	return c.countOverhead()
}

// applySetting validates a setting and applies it, except for the initial window.
func (c *conn) applySetting(name uint16, v uint32) *connError {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch name {
	case settingTableSize:
		c.tableSize = min(v, maxTableSize)
		c.enc.limit(c.tableSize)
	case settingPush:
		if v > 1 {
			return &connError{codeProtocol, "ENABLE_PUSH is neither 0 nor 1"}
		}
	case settingStreams:
		c.peerMaxStreams = int(min(v, 1<<20))
	case settingFrameSize:
		if v < maxFrame || v > 1<<24-1 {
			return &connError{codeProtocol, "MAX_FRAME_SIZE out of its range"}
		}
	case settingWindow:
		if v > maxWindow {
			return &connError{codeFlow, "INITIAL_WINDOW_SIZE out of its range"}
		}
	}
	return nil
}

// setInitialWindow changes the initial stream window, and adjusts open streams
// by the difference.
func (c *conn) setInitialWindow(b *batch, window int64) *connError {
	more := window - c.initialWindow
	if more == 0 {
		return nil
	}

	c.mu.Lock()
	c.initialWindow = window
	all := slices.Collect(maps.Values(c.streams))
	c.mu.Unlock()

	for _, s := range all {
		if f := c.addWindow(b, s, more, nil); f != nil {
			return f
		}
	}
	return nil
}

func (c *conn) onWindow(b *batch, id uint32, p []byte) *connError {
	if len(p) != 4 {
		return &connError{codeFrameSize, "WINDOW_UPDATE of a wrong length"}
	}

	n := int64(binary.BigEndian.Uint32(p) & maxWindow)
	if id != 0 {
		if c.handler.neverOpened(id) {
			return &connError{codeProtocol, "WINDOW_UPDATE of an idle stream"}
		}
		c.mu.Lock()
		s := c.streams[id]
		c.mu.Unlock()
		if s == nil {
			return c.spendCredit()
		}
		if n == 0 {
			return c.handler.streamError(b, s, id, codeProtocol)
		}
		bad := codeFlow
		return c.addWindow(b, s, n, &bad)
	}

	if n == 0 {
		return &connError{codeProtocol, "WINDOW_UPDATE of nothing"}
	}

	c.mu.Lock()
	c.window += n
	over := c.window > maxWindow
	resume := len(c.blocked) > 0
	c.mu.Unlock()

	if over {
		return &connError{codeFlow, "the connection's window overflows"}
	}

	if resume {
		c.resume(b)
	}
	return nil
}

// addWindow adds n to a stream's send window. For a WINDOW_UPDATE, stream is the
// stream error code for an overflow. For SETTINGS it is nil: an overflow is
// then a connection error, and the stream waits for resume.
func (c *conn) addWindow(b *batch, s *stream, n int64, stream *code) *connError {
	s.mu.Lock()
	id := c.handler.streamID(s)
	if id == 0 {
		s.mu.Unlock()
		return nil
	}

	w := c.handler.window(s)
	*w += n
	over := *w > maxWindow
	switch {
	case over:
	case stream == nil:
		c.mu.Lock()
		c.blockStream(s)
		c.mu.Unlock()
	default:
		c.handler.pump(b, s)
	}
	s.mu.Unlock()

	if !over {
		return nil
	}
	if stream == nil {
		return &connError{codeFlow, "a stream's window overflows"}
	}
	return c.handler.streamError(b, s, id, *stream)
}
