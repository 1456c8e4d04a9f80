package http2

import "encoding/binary"

// messages tracks gRPC message boundaries in a response. Each message has a
// 5-byte prefix: a flag and its length.
type messages struct {
	begun int // bytes received of the current, incomplete message
	size  int // its size with the prefix; 0 while the prefix is incomplete
	head  [messageHead]byte
}

const messageHead = 5

func (m *messages) follow(data []byte) {
	for len(data) > 0 {
		if m.size == 0 {
			n := copy(m.head[m.begun:], data)
			m.begun, data = m.begun+n, data[n:]
			if m.begun < messageHead {
				return
			}
			m.size = messageHead + int(binary.BigEndian.Uint32(m.head[1:]))
		}
		n := min(m.size-m.begun, len(data))
		m.begun, data = m.begun+n, data[n:]
		if m.begun == m.size {
			m.begun, m.size = 0, 0
		}
	}
}

// halt prepares a response for the loss of its backend. An incomplete message
// is discarded if none of it has been sent to the client. Otherwise halt sets
// halved. grpc-go reports any status after a partial message as Internal, and
// reports Unavailable only if the connection closes. So the proxy closes the
// connection once no other stream needs it.
func (s *stream) halt() {
	if !s.req.grpc || !s.committed || s.downEnd {
		return
	}
	if n := s.messages.begun; n <= s.down.size {
		s.down.cut(n)
		s.messages = messages{}
		return
	}
	s.c.mu.Lock()
	s.halved = true
	s.c.mu.Unlock()
}

// hangUp closes the client's connection if all its streams are halved, and
// reports whether it did. c.mu must be held.
func (c *client) hangUp() bool {
	last := uint32(0)
	for id, s := range c.streams {
		if !s.halved {
			return false
		}
		last = max(last, id)
	}
	if !c.closing {
		c.leaving, c.closing = 2, true
		c.out.buf = appendGoAway(c.out.buf, last, codeNone, "")
	}
	return true
}
