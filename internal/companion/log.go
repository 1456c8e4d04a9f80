package companion

import (
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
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

// Previous returns the path of the log's contents before its last rotation.
func (l Log) Previous() string { return l.Path + ".1" }

// rotation keeps a concurrent Trim from saving a log that was just emptied.
var rotation sync.Mutex

// Trim rotates the log if it exceeds Largest. Writers keep it open in append mode,
// so it is copied and truncated, which loses what they write in between.
func (l Log) Trim() {
	rotation.Lock()
	defer rotation.Unlock()
	if info, err := os.Stat(l.Path); err == nil && info.Size() > l.Largest {
		_ = l.save(info.Size()) // A full disk is all the more reason to truncate.
		_ = os.Truncate(l.Path, 0)
	}
}

// save copies the log to Previous, or only its end if it has grown far too large.
func (l Log) save(size int64) error {
	from, err := os.Open(l.Path)
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.OpenFile(l.Previous(), os.O_CREATE|os.O_TRUNC|os.O_WRONLY|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, io.NewSectionReader(from, max(size-2*l.Largest, 0), 2*l.Largest))
	return errors.Join(err, to.Close())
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
