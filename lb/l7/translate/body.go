package translate

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"sync"
)

// errAbandoned ends the body reads of an abandoned attempt.
var errAbandoned = errors.New("the attempt was abandoned")

// replayBody is a replayable request body. It buffers up to a limit until the
// response starts. A nil *replayBody is an empty body.
type replayBody struct {
	request      *http.Request
	trailer      http.Header // announced trailer names, without values
	limit        int
	idle         *idleTimer
	sendContinue func() // sends 100 Continue; nil if not expected or already sent

	mu       sync.Mutex
	progress *sync.Cond
	// buf starts at offset first of the body.
	buf   []byte
	first int64
	// intact means that nothing has been dropped, and the response has not started.
	intact  bool
	reading bool
	err     error
}

func newReplayBody(r *http.Request, limit int) *replayBody {
	s := &replayBody{request: r, trailer: maps.Clone(r.Trailer), limit: limit, intact: true}
	s.progress = sync.NewCond(&s.mu)
	return s
}

// bodyReader is one attempt's reader of the body.
type bodyReader struct {
	from    *replayBody
	offset  int64
	trailer http.Header
	closed  bool
}

// open returns a reader from the start of the body, which must be repeatable.
// The reader closes when ctx ends. The trailer gets its values at EOF.
func (s *replayBody) open(ctx context.Context) (io.ReadCloser, http.Header) {
	t := &bodyReader{from: s, trailer: maps.Clone(s.trailer)}
	context.AfterFunc(ctx, func() { t.Close() })
	return t, t.trailer
}

// replayable reports whether the body can be replayed.
func (s *replayBody) replayable() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.intact
}

// ended reports whether the client has sent the whole body.
func (s *replayBody) ended() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err == io.EOF
}

// truncated reports whether reading the body from the client has failed.
func (s *replayBody) truncated() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err != nil && s.err != io.EOF
}

// commit stops buffering, because the response has started.
func (s *replayBody) commit() {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.intact = false
	}
}

// count returns the number of body bytes read from the client.
func (s *replayBody) count() int64 {
	if s == nil {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.first + int64(len(s.buf))
}

func (t *bodyReader) Read(p []byte) (int, error) {
	s := t.from
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		have := t.offset - s.first
		switch {
		case t.closed:
			return 0, errAbandoned
		case have < int64(len(s.buf)):
			n := copy(p, s.buf[have:])
			t.offset += int64(n)
			if !s.intact {
				s.buf, s.first = append(s.buf[:0], s.buf[have+int64(n):]...), t.offset
			}
			return n, nil
		case s.err != nil:
			for name := range t.trailer {
				t.trailer[name] = s.request.Trailer[name]
			}
			return 0, s.err
		case !s.reading:
			s.reading = true
			go s.fetch() // The attempt may end while the client is silent.
		}
		s.progress.Wait()
	}
}

// fetch reads from the client once.
func (s *replayBody) fetch() {
	buffer := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(buffer)
	if s.sendContinue != nil {
		s.sendContinue()
		s.sendContinue = nil
	}
	n, err := s.request.Body.Read(buffer[:])
	s.idle.touch()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reading, s.err = false, err
	s.buf = append(s.buf, buffer[:n]...)
	if len(s.buf) > s.limit {
		s.intact = false
	}
	s.progress.Broadcast()
}

// Close stops this attempt's upload. The underlying body stays open until the
// request ends.
func (t *bodyReader) Close() error {
	t.from.mu.Lock()
	defer t.from.mu.Unlock()
	t.closed = true
	t.from.progress.Broadcast()
	return nil
}
