package api

import (
	"encoding/json"
	"io"
	"net/http"
	"time"
)

// MaxBody is the maximum size of a request body, in bytes.
const MaxBody = 4 << 20

// MaxBackup is the maximum size of a backup to restore, in bytes.
const MaxBackup = 256 << 20

// Decode decodes a JSON request body, rejecting unknown fields.
func Decode(r *http.Request, into any) error {
	decoder := json.NewDecoder(io.LimitReader(r.Body, MaxBody))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(into); err != nil {
		return Invalid("request: %w", err)
	}
	return nil
}

// Answer writes body as a JSON response, or an Error if err is non-nil.
func Answer(w http.ResponseWriter, body any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		w.WriteHeader(StatusOf(err))
		body = Error{Message: err.Error()}
	}
	_ = writeJSON(w, body)
}

// Milliseconds converts d to milliseconds with microsecond precision, for use in
// responses.
func Milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
