// Package compress compresses response bodies with gzip or zstd, in bounded
// memory, and decides which responses qualify.
//
// [Negotiate] selects an encoding by the request, [Suits] checks the response,
// and an [Encoder] compresses its body piece by piece.
//
// Responses to HEAD, the statuses 204, 206 and 304, and the proxy's own error pages and direct
// responses never qualify.
package compress

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

const (
	// maxEncoders limits the responses that are compressed at the same time. An
	// encoder takes up to 1.25 MiB for as long as its response lasts, which a slow
	// client decides.
	maxEncoders = 64
	// gzipLevel has smaller hash tables than its neighbors, and is fast.
	gzipLevel = 4
	// zstdWindow is also what a client needs for decoding, in bytes.
	zstdWindow = 128 << 10
)

type writer interface {
	io.WriteCloser
	Flush() error
	Reset(io.Writer)
}

// Encoder compresses one body.
type Encoder struct {
	w    writer
	out  bytes.Buffer
	pool *sync.Pool
}

var (
	// The constructors fail only on invalid options, and these are constants.
	pools = map[string]*sync.Pool{
		"gzip": {New: func() any {
			w, _ := gzip.NewWriterLevel(nil, gzipLevel)
			return &Encoder{w: w}
		}},
		"zstd": {New: func() any {
			w, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(zstdWindow),
				zstd.WithLowerEncoderMem(true), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithZeroFrames(true))
			return &Encoder{w: w}
		}},
	}
	inUse atomic.Int32
)

// New returns an encoder, which must be released. It returns nil if the encoding
// is unknown or too many encoders are in use.
func New(encoding string) *Encoder {
	pool := pools[encoding]
	if pool == nil {
		return nil
	}
	if inUse.Add(1) > maxEncoders {
		inUse.Add(-1)
		return nil
	}
	e := pool.Get().(*Encoder)
	e.pool = pool
	e.w.Reset(&e.out)
	return e
}

// Encode compresses the next piece of the body. The result is valid until the
// next call or Release. It holds nothing back, because the backend may pause
// after any piece.
func (e *Encoder) Encode(piece []byte, last bool) []byte {
	if len(piece) == 0 && !last {
		return nil
	}
	e.out.Reset()
	// Writes to a buffer cannot fail.
	_, _ = e.w.Write(piece)
	if last {
		_ = e.w.Close()
	} else {
		_ = e.w.Flush()
	}
	return e.out.Bytes()
}

// Release makes the encoder available to another response.
func (e *Encoder) Release() {
	e.pool.Put(e)
	inUse.Add(-1)
}
