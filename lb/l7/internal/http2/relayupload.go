package http2

import (
	"net"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/http1"
)

// This file sends the part of a request's body that arrives after a relay has
// sent the headers.

// uploader returns a function that starts sending the rest of the body. The
// stream's lock is held.
func (r *relay) uploader(conn net.Conn) func() {
	uploaded := make(chan bool, 1)
	r.uploaded = uploaded
	return func() {
		go func() { uploaded <- r.upload(conn) }()
	}
}

// upload sends the body as it arrives, and reports whether it has sent all.
func (r *relay) upload(conn net.Conn) bool {
	s := r.s
	for end := false; !end; {
		s.mu.Lock()
		for s.relay == r && s.body.sent == len(s.body.buf) && !s.clientEnd {
			r.progress.Wait()
		}

		if s.relay != r {
			s.mu.Unlock()
			return false
		}

		w := scratches.Get().(*scratch)
		w.request = r.appendBody(&w.batch, w.request[:0])
		end = s.upEnd
		s.mu.Unlock()

		w.batch.flush()
		var err error
		if len(w.request) > 0 {
			_, err = conn.Write(w.request)
		}

		w.release()
		if err != nil {
			return false // The backend stopped reading; it may have responded.
		}
	}
	return true
}

// lastWriteWait is how long a response waits for the request's last write to return.
const lastWriteWait = 10 * time.Millisecond

// sentAll waits for the upload, and reports whether the backend has the whole request.
func (r *relay) sentAll(wait time.Duration) bool {
	if r.uploaded == nil {
		return true
	}
	select {
	case complete := <-r.uploaded:
		r.uploaded <- complete // for the next call
		return complete
	case <-time.After(wait):
		return false
	}
}

// delayChallenge holds back an NTLM or Negotiate challenge that has overtaken the
// body, unless the client is waiting for a response before it sends any.
func (r *relay) delayChallenge(call *http1.Call) {
	wait := call.ChallengeWait()
	if wait == 0 || !r.lock() {
		return
	}
	s := r.s
	waiting := !r.continued && s.bodyReceived == 0 && exchange.ExpectsContinue(&s.req)
	s.mu.Unlock()
	if !waiting {
		r.sentAll(wait)
	}
}
