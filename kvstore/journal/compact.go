package journal

import (
	"bufio"
	"errors"
	"io"
	"os"
	"sync/atomic"
)

const (
	// A file is compacted when it has doubled and grown by compactSlack, so that
	// the cost per change does not depend on the number of entries.
	compactSlack = 1 << 20
	tempSuffix   = ".tmp"
)

// compaction copies the live records before an offset to a new file.
type compaction struct {
	from     *os.File
	upTo     int64
	to       *os.File
	canceled atomic.Bool

	// done is closed when length and err are set.
	done   chan struct{}
	length int64
	err    error
}

// maintain starts or finishes a compaction. All changes must be committed.
func (j *Journal) maintain() error {
	if c := j.compaction; c != nil {
		select {
		case <-c.done:
			return j.finishCompaction()
		default:
			return nil
		}
	}
	if j.compacted == 0 {
		j.compacted = j.end
	}
	if j.end < 2*j.compacted+compactSlack {
		return nil
	}
	to, err := os.OpenFile(j.path+tempSuffix, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	c := &compaction{from: j.file, upTo: j.end, to: to, done: make(chan struct{}), length: headerSize}
	j.compaction = c
	j.background.Go(func() {
		defer close(c.done)
		c.err = c.run()
	})
	return nil
}

func (c *compaction) run() error {
	out := bufio.NewWriterSize(io.NewOffsetWriter(c.to, headerSize), bufferSize)
	err := scanLive(c, c.upTo, func(r record) error {
		c.length += int64(len(r))
		_, err := out.Write(r)
		return err
	})
	if err != nil {
		return err
	}
	// Not for durability: ext4 would otherwise start writing the whole file
	// during the rename, which delays a commit.
	return errors.Join(out.Flush(), c.to.Sync())
}

// ReadAt reads the old file until the compaction is canceled.
func (c *compaction) ReadAt(p []byte, offset int64) (int, error) {
	if c.canceled.Load() {
		return 0, os.ErrClosed
	}
	return c.from.ReadAt(p, offset)
}

// finishCompaction adds the records committed meanwhile, and replaces the file.
func (j *Journal) finishCompaction() error {
	c := j.compaction
	h := j.header
	if c.err != nil {
		return c.err
	}
	tail := h.length - c.upTo
	records := io.NewSectionReader(c.from, c.upTo, tail)
	if _, err := io.CopyN(io.NewOffsetWriter(c.to, c.length), records, tail); err != nil {
		return err
	}
	h.length = c.length + tail
	if err := h.write(c.to); err != nil {
		return err
	}
	if j.durable {
		if err := c.to.Sync(); err != nil {
			return err
		}
	}
	if err := os.Rename(c.to.Name(), j.path); err != nil {
		return err
	}
	j.background.Go(func() { _ = c.from.Close() }) // frees its blocks, which takes time
	j.compaction = nil
	j.compacted = c.length
	j.use(c.to, h)
	return nil
}

func (j *Journal) cancelCompaction() {
	c := j.compaction
	if c != nil {
		c.canceled.Store(true)
	}
	j.background.Wait()
	if c != nil {
		_ = c.to.Close()
		_ = os.Remove(c.to.Name()) // the next open tries again
		j.compaction = nil
	}
}
