package translate

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"sync"
)

// errGivenUp ends the reading of a try that is over.
var errGivenUp = errors.New("the attempt was abandoned")

// source is a request's body, which may be sent more than once: what was read is kept
// until the answer begins, up to a bound. Nil is an empty one.
type source struct {
	of      *http.Request
	trailer http.Header // what the request's head says that will follow; without values
	limit   int
	quiet   *quiet
	ask     func() // the client for the body, as it waits for that; nil: it does not, or was asked

	mu    sync.Mutex
	moved *sync.Cond
	// kept begins at the body's byte number first.
	kept  []byte
	first int64
	// whole: nothing that was read has been dropped, and the answer has not begun.
	whole   bool
	reading bool
	err     error
}

func newSource(r *http.Request, limit int) *source {
	s := &source{of: r, trailer: maps.Clone(r.Trailer), limit: limit, whole: true}
	s.moved = sync.NewCond(&s.mu)
	return s
}

// try is one sending of the body.
type try struct {
	from    *source
	at      int64
	trailer http.Header
	over    bool
}

// open begins a sending from the body's first byte, while repeatable. It ends with
// ctx at the latest. The trailer has its values when the body was read.
func (s *source) open(ctx context.Context) (io.ReadCloser, http.Header) {
	t := &try{from: s, trailer: maps.Clone(s.trailer)}
	context.AfterFunc(ctx, func() { t.Close() })
	return t, t.trailer
}

// repeatable tells whether the body can be sent once more.
func (s *source) repeatable() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.whole
}

// ended tells whether the client has sent all.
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

// commit lets go of what was kept: the answer has begun.
func (s *source) commit() {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.whole = false
	}
}

// count is how much of the body was read from the client.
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
			go s.fetch() // The client may take its time, and the try may end meanwhile.
		}
		s.moved.Wait()
	}
}

// fetch reads from the client what there is.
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
