package http2

import (
	"testing"

	"golang.org/x/net/http2"
)

func TestAnEarlyResponseIsResetOnlyIfItsClientKeepsTheStreamOpen(t *testing.T) {
	r := newRaw(newProxy(t, nil, scriptedBackend(t, func(r *raw, id uint32) { r.respond(id, true, ":status", "413") })))
	const ended, open = 1, 3
	for _, id := range []uint32{ended, open} {
		r.request(id, false, "content-length", "100")
		r.until("credit for ending the upload", func(f http2.Frame) bool {
			if _, reset := f.(*http2.RSTStreamFrame); reset && f.Header().StreamID == id {
				t.Fatalf("stream %d was reset together with its response", id)
			}
			return f.Header().Type == http2.FrameWindowUpdate && f.Header().StreamID == id
		})
		if id == ended {
			r.WriteData(id, true, nil)
		}
	}
	r.until("the reset", func(f http2.Frame) bool {
		reset, ok := f.(*http2.RSTStreamFrame)
		if ok && (reset.StreamID != open || reset.ErrCode != http2.ErrCodeNo) {
			t.Fatalf("stream %d was reset with %v", reset.StreamID, reset.ErrCode)
		}
		return ok
	})
}
