package companion

import (
	"io"
	"os"
	"strings"
)

// Log is a log file shared by processes of one kind, which may write
// concurrently.
type Log struct {
	Path    string
	Largest int64 // in bytes; see Trim
}

func (l Log) open() (file *os.File, end int64, err error) {
	l.Trim()
	if file, err = os.OpenFile(l.Path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600); err != nil {
		return nil, 0, err
	}
	if end, err = file.Seek(0, io.SeekEnd); err != nil {
		file.Close()
		return nil, 0, err
	}
	return file, end, nil
}

// Trim empties the log if it exceeds Largest. Writers use append mode.
func (l Log) Trim() {
	if info, err := os.Stat(l.Path); err == nil && info.Size() > l.Largest {
		_ = os.Truncate(l.Path, 0)
	}
}

// lastWordsLimit is how much of the log's end LastWords reads, in bytes. An
// unprivileged process can make its log arbitrarily large.
const lastWordsLimit = 64 << 10

// LastWords returns the last line written after offset from.
func (l Log) LastWords(from int64) string {
	file, err := os.Open(l.Path)
	if err != nil {
		return "see " + l.Path
	}
	defer file.Close()
	end, err := file.Seek(0, io.SeekEnd)
	if err != nil || end < from {
		return "see " + l.Path
	}
	data := make([]byte, min(end-from, lastWordsLimit))
	if _, err := file.ReadAt(data, end-int64(len(data))); err != nil {
		return "see " + l.Path
	}
	lines := strings.Split(strings.TrimSpace(string(data)), "\n")
	if last := lines[len(lines)-1]; last != "" {
		return last
	}
	return "it logged nothing"
}
