package http1

import "sync"

// Buffers come in a few sizes and are pooled, so an idle connection holds none.
const (
	smallBuffer    = 8 << 10
	responseBuffer = 8 << 10
	bodyBuffer     = 64 << 10
	bufferClasses  = 8
)

var (
	bufferPools     [bufferClasses]sync.Pool // class i has size smallBuffer << i
	responseBuffers sync.Pool
)

// buffer holds the unread bytes b[r:w].
type buffer struct {
	b    []byte
	r, w int
	pool *sync.Pool // nil if it is too large to keep
}

// takeBuffer returns a buffer of at least size bytes.
func takeBuffer(size int) *buffer {
	class := 0
	for smallBuffer<<class < size && class < bufferClasses {
		class++
	}
	if class == bufferClasses {
		return &buffer{b: make([]byte, size)}
	}
	return takeFrom(&bufferPools[class], smallBuffer<<class)
}

// headroom lets a response's head grow in place when the proxy adds headers.
const headroom = 512

// takeResponseBuffer returns a buffer for a head and a full body buffer, so that a
// response of up to 64 KiB takes one read and one write. A second write would cost
// another pass through the TCP stack, and wake the client twice.
func takeResponseBuffer() *buffer {
	b := takeFrom(&responseBuffers, responseBuffer+bodyBuffer)
	b.r = headroom
	b.w = headroom
	return b
}

func takeFrom(pool *sync.Pool, size int) *buffer {
	if b, ok := pool.Get().(*buffer); ok {
		b.r = 0
		b.w = 0
		return b
	}
	return &buffer{b: make([]byte, size), pool: pool}
}

func (b *buffer) release() {
	if b != nil && b.pool != nil {
		b.pool.Put(b)
	}
}

func (b *buffer) bytes() []byte { return b.b[b.r:b.w] }
func (b *buffer) space() []byte { return b.b[b.w:] }
func (b *buffer) len() int      { return b.w - b.r }

// grown returns a buffer with the same contents and room for at least size
// bytes in total. It may release b.
func (b *buffer) grown(size int) *buffer {
	if b.r > 0 && len(b.b) >= size {
		b.w = copy(b.b, b.bytes())
		b.r = 0
		return b
	}
	bigger := takeBuffer(max(size, 2*len(b.b)))
	bigger.w = copy(bigger.b, b.bytes())
	b.release()
	return bigger
}

// add appends; the buffer may be replaced by a bigger one.
func (b *buffer) add(p []byte) *buffer {
	if len(b.space()) < len(p) {
		b = b.grown(b.len() + len(p))
	}
	b.w += copy(b.b[b.w:], p)
	return b
}

func (b *buffer) addString(s string) *buffer {
	if len(b.space()) < len(s) {
		b = b.grown(b.len() + len(s))
	}
	b.w += copy(b.b[b.w:], s)
	return b
}
