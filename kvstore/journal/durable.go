package journal

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"
)

// syncDelay limits the changes that a power cut takes from a durable journal. The
// node then continues as if it had failed that much earlier.
const syncDelay = time.Second

// syncSoon has a durable journal, or its removal, written to disk without delaying
// the caller.
func (j *Journal) syncSoon() {
	if !j.durable || j.syncDue.Swap(true) {
		return
	}
	time.AfterFunc(syncDelay, func() {
		j.syncDue.Store(false)
		for _, path := range []string{j.path, filepath.Dir(j.path)} {
			if file, err := os.Open(path); err == nil {
				_ = file.Sync() // checksums reveal what a failing disk has lost
				_ = file.Close()
			}
		}
	})
}

// trimTornTail keeps the whole records of a file whose header reached the disk
// before a power cut, and whose end did not. Any other damage is an error.
func trimTornTail(file *os.File, h header) (header, error) {
	if info, err := file.Stat(); err != nil || info.Size() >= h.length {
		return h, err
	}
	end := int64(headerSize)
	err := scan(file, h.length, func(_ int64, r record) error {
		end += int64(len(r))
		return nil
	})
	if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return h, err
	}
	h.length = end
	return h, errors.Join(file.Truncate(end), h.write(file))
}
