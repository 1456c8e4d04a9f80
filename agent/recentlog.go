package agent

import (
	"io"
	"log/slog"
	"sync"
)

// maxRecentLog is the size of the log tail kept for bug reports, in bytes.
const maxRecentLog = 512 << 10

// recentLog is a log handler that keeps the tail of its output, because a
// process in a pod cannot read its own log.
type recentLog struct {
	slog.Handler
	end *logEnd
}

// NewLogHandler returns a text handler that also retains the tail of the log for
// "clustermesh bundle".
func NewLogHandler(w io.Writer, level slog.Level) slog.Handler {
	end := &logEnd{to: w}
	return recentLog{slog.NewTextHandler(end, &slog.HandlerOptions{Level: level}), end}
}

// logEnd forwards writes and keeps their tail.
type logEnd struct {
	to io.Writer

	mu   sync.Mutex
	kept []byte
}

func (l *logEnd) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.kept = append(l.kept, line...); len(l.kept) > 2*maxRecentLog {
		l.kept = append([]byte(nil), l.kept[len(l.kept)-maxRecentLog:]...)
	}
	return l.to.Write(line)
}

// recent returns the tail kept by a logger's handler, if that is a recentLog.
func recent(log *slog.Logger) []byte {
	h, ok := log.Handler().(recentLog)
	if !ok {
		return nil
	}
	h.end.mu.Lock()
	defer h.end.mu.Unlock()
	return append([]byte(nil), h.end.kept[max(0, len(h.end.kept)-maxRecentLog):]...)
}
