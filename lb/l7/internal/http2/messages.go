package http2

import "encoding/binary"

// messageTracker tracks gRPC message boundaries in a response. Each message has a
// 5-byte prefix: a flag and its length.
type messageTracker struct {
	received int // bytes received of the current, incomplete message
	size     int // its size with the prefix; 0 while the prefix is incomplete
	head     [messagePrefixLen]byte
}

const messagePrefixLen = 5

func (m *messageTracker) track(data []byte) {
	for len(data) > 0 {
		if m.size == 0 {
			n := copy(m.head[m.received:], data)
			m.received += n
			data = data[n:]
			if m.received < messagePrefixLen {
				return
			}
			m.size = messagePrefixLen + int(binary.BigEndian.Uint32(m.head[1:]))
		}
		n := min(m.size-m.received, len(data))
		m.received += n
		data = data[n:]
		if m.received == m.size {
			m.received = 0
			m.size = 0
		}
	}
}

// truncateResponse prepares a response for the loss of its backend. An
// incomplete message is discarded if none of it has been sent to the client.
// Otherwise it sets s.truncated. grpc-go reports any status after a partial
// message as Internal, and reports Unavailable only if the connection closes.
// So the proxy closes the connection once no other stream needs it.
func (s *stream) truncateResponse() {
	if !s.req.grpc || !s.committed || s.downEnd {
		return
	}
	if n := s.messages.received; n <= s.down.size {
		s.down.truncate(n)
		s.messages = messageTracker{}
		return
	}
	s.c.mu.Lock()
	s.truncated = true
	s.c.mu.Unlock()
}

// closeIfAllTruncated closes the client's connection if all its streams are
// truncated, and reports whether it did. c.mu must be held.
func (c *client) closeIfAllTruncated() bool {
	last := uint32(0)
	for id, s := range c.streams {
		if !s.truncated {
			return false
		}
		last = max(last, id)
	}

	if !c.closing {
		c.goAwayStage = 2
		c.closing = true
		c.out.buf = appendGoAway(c.out.buf, last, codeNone, "")
	}
	return true
}
