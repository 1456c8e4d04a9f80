package helmvalues

import (
	"bytes"
	"net/http"
	"os"
	"strings"
)

// DetectedEnv names the file with the settings that the chart's setup Job has
// detected. It is set in agents' pods.
const DetectedEnv = "CAUSEWAY_DETECTED"

// Managed reports whether this process runs in an agent's pod of a Helm release.
// A handover to Helm changes the result without a restart.
func Managed() bool {
	_, err := os.Stat(os.Getenv(DetectedEnv))
	return err == nil
}

// Handler applies [Advice] to next's JSON responses while [Managed] is true. next
// must write each JSON value in one call, as a json.Encoder does.
func Handler(next http.Handler) http.Handler {
	if os.Getenv(DetectedEnv) == "" {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { next.ServeHTTP(adviser{w}, r) })
}

type adviser struct{ http.ResponseWriter }

// Unwrap lets an http.ResponseController flush and set deadlines.
func (w adviser) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w adviser) Write(data []byte) (int, error) {
	if !strings.HasSuffix(w.Header().Get("Content-Type"), "json") || w.Header().Get("Content-Length") != "" ||
		!bytes.Contains(data, []byte(upgrade)) || !Managed() {
		return w.ResponseWriter.Write(data)
	}
	if _, err := w.ResponseWriter.Write([]byte(Advice(string(data)))); err != nil {
		return 0, err
	}
	return len(data), nil
}
