package api

import (
	"encoding/json"
	"net/http"
	"sync"
)

// Events writes a response of one JSON document per line. It is safe for
// concurrent use.
type Events struct {
	mu  sync.Mutex
	w   http.ResponseWriter
	out *http.ResponseController
}

// NewEvents sends the header, so that the client knows that the work has begun.
func NewEvents(w http.ResponseWriter) *Events {
	w.Header().Set("Content-Type", "application/x-ndjson")
	e := &Events{w: w, out: http.NewResponseController(w)}
	_ = e.out.Flush()
	return e
}

// Send writes one document immediately.
func (e *Events) Send(v any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := json.NewEncoder(e.w).Encode(v); err == nil {
		_ = e.out.Flush()
	}
}
