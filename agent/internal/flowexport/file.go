package flowexport

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"gopkg.in/natefinch/lumberjack.v2"

	"causeway/observe/flow"
	"causeway/observe/hubble"
)

// Formats of an export file.
const (
	FormatHubble   = "hubble"
	FormatCauseway = "causeway"
)

// File is settings.FlowFile.
type File struct {
	Path       string
	Format     string
	MaxSize    int
	MaxBackups int
	Compress   bool
}

func (f File) check() error {
	switch {
	case f == File{}:
	case !filepath.IsAbs(f.Path) || strings.HasSuffix(f.Path, "/"):
		return fmt.Errorf("path %q: want the absolute path of a file, such as /var/log/causeway/flows.json", f.Path)
	case f.Format != "" && f.Format != FormatHubble && f.Format != FormatCauseway:
		return fmt.Errorf("format %q: want %s or %s", f.Format, FormatHubble, FormatCauseway)
	case f.MaxSize < 0 || f.MaxSize > 1<<20:
		return fmt.Errorf("maxSize %d: want 1 to %d MiB", f.MaxSize, 1<<20)
	case f.MaxBackups < 0:
		return fmt.Errorf("maxBackups %d: want 1 or more", f.MaxBackups)
	}
	return nil
}

// chunkSize is well below the smallest file, because a write cannot span two.
const chunkSize = 64 << 10

type fileWriter struct {
	format string
	file   *lumberjack.Logger
	open   bool
	chunk  bytes.Buffer
	// ends has the offset in chunk at which each record ends.
	ends []int
}

func newFileWriter(f File) *fileWriter {
	return &fileWriter{format: f.Format, file: &lumberjack.Logger{
		Filename: f.Path, MaxSize: cmp.Or(f.MaxSize, 10), MaxBackups: cmp.Or(f.MaxBackups, 5), Compress: f.Compress,
	}}
}

func (w *fileWriter) close() {
	_ = w.file.Close() // Writes are unbuffered, and have reported their errors.
	w.open = false
}

func (w *fileWriter) write(_ context.Context, batch []*flow.Record) (written, rejected int, err error) {
	if err := w.prepare(); err != nil {
		return 0, 0, err
	}
	for i, r := range batch {
		if err := w.encode(r); err != nil {
			n, flushErr := w.flush()
			if flushErr != nil {
				return written + n, 0, flushErr
			}
			return written + n, 1, fmt.Errorf("encoding a record: %w", err)
		}
		if w.chunk.Len() >= chunkSize || i == len(batch)-1 {
			n, err := w.flush()
			written += n
			if err != nil {
				return written, 0, err
			}
		}
	}
	return written, 0, nil
}

// prepare starts a new file if another program has removed the current one. It
// ends a line that a crash has left incomplete, which would spoil the next.
func (w *fileWriter) prepare() error {
	path := w.file.Filename
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		w.close()
		return os.MkdirAll(filepath.Dir(path), 0o700)
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return errors.New("not a regular file") // Rotation would rename it.
	case w.open || info.Size() == 0:
		return nil
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	var last [1]byte
	_, err = f.ReadAt(last[:], info.Size()-1)
	if err == nil && last[0] != '\n' {
		_, err = f.WriteString("\n")
	}
	return errors.Join(err, f.Close())
}

func (w *fileWriter) encode(r *flow.Record) (err error) {
	start := w.chunk.Len()
	encoder := json.NewEncoder(&w.chunk)
	if w.format == FormatCauseway {
		err = encoder.Encode(r)
	} else {
		for e := range hubble.Events(r) {
			err = cmp.Or(err, encoder.Encode(e.Response()))
		}
	}
	if err != nil {
		w.chunk.Truncate(start)
		return err
	}
	w.ends = append(w.ends, w.chunk.Len())
	return nil
}

// flush writes the chunk and returns the number of complete records. If the disk
// is full, it removes the incomplete one from the file.
func (w *fileWriter) flush() (records int, err error) {
	n, err := w.file.Write(w.chunk.Bytes())
	complete := 0
	for records < len(w.ends) && w.ends[records] <= n {
		complete = w.ends[records]
		records++
	}
	w.chunk.Reset()
	w.ends = w.ends[:0]
	w.open = true
	if err == nil {
		return records, nil
	}
	w.close()
	if info, statErr := os.Stat(w.file.Filename); statErr == nil && n > complete {
		err = errors.Join(err, os.Truncate(w.file.Filename, info.Size()-int64(n-complete)))
	}
	return records, err
}
