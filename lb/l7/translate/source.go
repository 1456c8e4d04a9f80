package translate

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"sync"
)

// errGivenUp ends the body reads of an abandoned attempt.
var errGivenUp = errors.New("the attempt was abandoned")

// source is a replayable request body. It buffers up to a limit until the
// response starts. A nil *source is an empty body.
type source struct {
	of      *http.Request
	trailer http.Header // announced trailer names, without values
	limit   int
	quiet   *quiet
	ask     func() // sends 100 Continue; nil if not expected or already sent

	mu    sync.Mutex
	moved *sync.Cond
	// kept starts at offset first of the body.
	kept  []byte
	first int64
	// whole means that nothing has been dropped, and the response has not started.
	whole   bool
	reading bool
	err     error
}

func newSource(r *http.Request, limit int) *source {
	s := &source{of: r, trailer: maps.Clone(r.Trailer), limit: limit, whole: true}
	s.moved = sync.NewCond(&s.mu)
	return s
}

// try is one attempt's reader of the body.
type try struct {
	from    *source
	at      int64
	trailer http.Header
	over    bool
}

// open returns a reader from the start of the body, which must be repeatable.
// The reader closes when ctx ends. The trailer gets its values at EOF.
func (s *source) open(ctx context.Context) (io.ReadCloser, http.Header) {
	t := &try{from: s, trailer: maps.Clone(s.trailer)}
	context.AfterFunc(ctx, func() { t.Close() })
	return t, t.trailer
}

// repeatable reports whether the body can be replayed.
func (s *source) repeatable() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.whole
}

// ended reports whether the client has sent the whole body.
func (s *source) ended() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err == io.EOF
}

// truncated reports whether reading the body from the client has failed.
func (s *source) truncated() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err != nil && s.err != io.EOF
}

// commit stops buffering, because the response has started.
func (s *source) commit() {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.whole = false
	}
}

// count returns the number of body bytes read from the client.
func (s *source) count() int64 {
	if s == nil {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.first + int64(len(s.kept))
}

func (t *try) Read(p []byte) (int, error) {
	s := t.from
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		have := t.at - s.first
		switch {
		case t.over:
			return 0, errGivenUp
		case have < int64(len(s.kept)):
			n := copy(p, s.kept[have:])
			t.at += int64(n)
			if !s.whole {
				s.kept, s.first = append(s.kept[:0], s.kept[have+int64(n):]...), t.at
			}
			return n, nil
		case s.err != nil:
			for name := range t.trailer {
				t.trailer[name] = s.of.Trailer[name]
			}
			return 0, s.err
		case !s.reading:
			s.reading = true
			go s.fetch() // The attempt may end while the client is silent.
		}
		s.moved.Wait()
	}
}

// fetch reads from the client once.
func (s *source) fetch() {
	buffer := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(buffer)
	if s.ask != nil {
		s.ask()
		s.ask = nil
	}
	n, err := s.of.Body.Read(buffer[:])
	s.quiet.moved()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reading, s.err = false, err
	s.kept = append(s.kept, buffer[:n]...)
	if len(s.kept) > s.limit {
		s.whole = false
	}
	s.moved.Broadcast()
}

// Close stops this attempt's upload. The underlying body stays open until the
// request ends.
func (t *try) Close() error {
	t.from.mu.Lock()
	defer t.from.mu.Unlock()
	t.over = true
	t.from.moved.Broadcast()
	return nil
}
