// Package journal keeps a copy of a set of keys and values on disk, for the next
// run of an agent.
//
// A journal is an append-only file that is compacted in the background. A change
// costs two writes and no fsync: the page cache survives a crash of the process.
// Only durable journals, which are synced in the background, survive a reboot.
// No entry is kept in memory.
//
// A journal is a cache, so its methods return no errors. It removes its file
// after any failure, so that a copy that has missed a change is never loaded.
// The package does not interpret keys or values.
//
// bbolt would instead map the whole file, rewrite a path of pages per change, and not
// detect damaged data pages.
package journal

import (
	"bufio"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"

	"causeway/kvstore"
)

// Journal is one file of a [Dir]. It is not safe for concurrent use. A nil Journal
// saves nothing.
type Journal struct {
	path string
	log  *slog.Logger
	// syncDue is true while a durable journal has an fsync scheduled.
	durable bool
	syncDue atomic.Bool

	// file is nil until Reset if there was no usable file, and after a failure.
	file *os.File
	out  *bufio.Writer
	// header is as last committed, and end the offset after the last record.
	header header
	end    int64
	// stale is true while a file that has missed changes could not be removed.
	stale bool
	// torn is true if the file had lost its last commits when it was opened.
	torn bool

	// compacted is the file's size when it last had no outdated records, or 0.
	compacted  int64
	compaction *compaction
	background sync.WaitGroup
}

// open adopts the file, if it is a journal of the same owner.
func (j *Journal) open(rebooted bool) {
	_ = os.Remove(j.path + tempSuffix) // left by a crash, and overwritten if this fails
	file, err := os.OpenFile(j.path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	var h header
	j.file = file
	if err == nil {
		h, err = readHeader(file, j.header.owner)
	}
	if err == nil && rebooted {
		committed := h.length
		h, err = trimTornTail(file, h)
		j.torn = h.length != committed
	}
	if err != nil {
		j.log.Info("ignoring the saved state", "file", j.path, "reason", err)
		j.remove()
		return
	}
	j.use(file, h)
}

// use continues a file after its last commit.
func (j *Journal) use(file *os.File, h header) {
	j.file = file
	j.header = h
	j.end = h.length
	j.out = bufio.NewWriterSize(io.NewOffsetWriter(file, h.length), bufferSize)
}

// Size returns the committed bytes, or 0 if there is nothing to load.
func (j *Journal) Size() int64 {
	if j == nil || j.file == nil {
		return 0
	}
	return j.header.length
}

// Torn reports whether a reboot has cost the journal its last commits.
func (j *Journal) Torn() bool { return j != nil && j.torn }

// Revision returns that of the last commit, or 0 if there is nothing to load.
func (j *Journal) Revision() int64 {
	if j.Size() == 0 {
		return 0
	}
	return j.header.revision
}

// Load returns the entries and the revision of the last commit. ok is false if
// there was none, or if the file is damaged.
func (j *Journal) Load() (entries []kvstore.Event, revision int64, ok bool) {
	if j.Size() == 0 {
		return nil, 0, false
	}
	size := int64(headerSize)
	err := scanLive(j.file, j.header.length, func(r record) error {
		size += int64(len(r))
		entry := kvstore.Entry{Key: string(r.key()), Value: append([]byte{}, r.value()...)}
		entries = append(entries, kvstore.Event{Kind: kvstore.EventPut, Entry: entry})
		return nil
	})
	if err != nil {
		j.log.Warn("ignoring the saved state", "file", j.path, "reason", err)
		j.remove()
		return nil, 0, false
	}
	j.compacted = size
	return entries, j.header.revision, true
}

// Reset starts an empty journal. The caller must Put all entries before it commits.
func (j *Journal) Reset() {
	if j == nil {
		return
	}
	j.remove()
	file, err := os.OpenFile(j.path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		j.fail(err)
		return
	}
	j.use(file, header{owner: j.header.owner, length: headerSize})
	j.header.length = 0
	j.compacted = 0 // the file has no header yet
}

// Put sets a key, as of the next Commit.
func (j *Journal) Put(key string, value []byte) { j.append(key, value, false) }

// Delete removes a key, as of the next Commit.
func (j *Journal) Delete(key string) { j.append(key, nil, true) }

func (j *Journal) append(key string, value []byte, deleted bool) {
	if j == nil || j.file == nil {
		return
	}
	n, err := j.out.Write(appendRecord(j.out.AvailableBuffer(), key, value, deleted))
	j.end += int64(n)
	if err != nil {
		j.fail(err)
	}
}

// Commit atomically saves the changes since the last commit, if any, with the
// revision of their source. Call it before the changes take effect, so that the
// journal is never behind.
func (j *Journal) Commit(revision int64) {
	if j == nil {
		return
	}
	if j.stale {
		j.remove()
	}
	if j.file == nil {
		return
	}
	err := j.commit(revision)
	if err == nil {
		err = j.maintain()
	}
	if err != nil {
		j.fail(err)
	}
}

func (j *Journal) commit(revision int64) error {
	if j.end == j.header.length {
		return nil
	}
	if err := j.out.Flush(); err != nil {
		return err
	}
	j.header.length = j.end
	j.header.revision = revision
	defer j.syncSoon()
	return j.header.write(j.file)
}

// CommitPart is Commit for a part of the entries that follow a Reset. Those are not
// outdated, so their growth does not start a compaction.
func (j *Journal) CommitPart(revision int64) {
	if j != nil {
		j.compacted = j.end
		j.Commit(revision)
	}
}

// Close keeps the file as of the last commit.
func (j *Journal) Close() {
	if j == nil {
		return
	}
	if j.stale {
		j.remove()
	}
	j.release()
}

func (j *Journal) release() {
	j.cancelCompaction()
	if j.file != nil {
		_ = j.file.Close()
		j.file = nil
		j.out = nil
	}
}

func (j *Journal) fail(err error) {
	j.log.Warn("failed to save the last known state; the agent's next start will need etcd",
		"file", j.path, "error", err)
	j.remove()
}

func (j *Journal) remove() {
	j.release()
	j.stale = os.RemoveAll(j.path) != nil && os.Truncate(j.path, 0) != nil
	j.syncSoon()
}
