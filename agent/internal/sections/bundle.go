package sections

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"sync"
	"time"
)

// maxBundleLog is the size of the log tail in a bundle, in bytes.
const maxBundleLog = 4 << 20

// A Bundle is a support bundle that is being written, as a tar archive.
type Bundle struct {
	tar *tar.Writer
	dir string
	at  time.Time
	err error
}

// NewBundle returns a bundle whose files are in the directory dir.
func NewBundle(w io.Writer, dir string) *Bundle {
	return &Bundle{tar: tar.NewWriter(w), dir: dir, at: time.Now()}
}

// Close ends the archive. It fails if any write has.
func (b *Bundle) Close() error { return errors.Join(b.tar.Close(), b.err) }

// Add writes a file, or NAME.error if its data could not be collected.
func (b *Bundle) Add(name string, data []byte, err error) {
	if err != nil {
		name, data = name+".error", []byte(err.Error()+"\n")
	}
	if b.err != nil {
		return
	}
	b.err = b.tar.WriteHeader(&tar.Header{Name: b.dir +
		"/" + name, Mode: 0o600, Size: int64(len(data)), ModTime: b.at})
	if b.err == nil {
		_, b.err = b.tar.Write(data)
	}
}

// AddJSON is Add for NAME.json.
func (b *Bundle) AddJSON(name string, v any, err error) {
	var data []byte
	if err == nil {
		data, err = json.MarshalIndent(v, "", "  ")
	}
	b.Add(name+".json", append(data, '\n'), err)
}

// AddRedacted is Add for text from which anything that looks like a secret is removed.
func (b *Bundle) AddRedacted(name string, text []byte, err error) {
	b.Add(name, secrets().ReplaceAll(text, []byte("[removed]")), err)
}

// AddLog adds the redacted end of a log file, if that exists.
func (b *Bundle) AddLog(name, path string) {
	if text, err := TailOfLog(path); !errors.Is(err, fs.ErrNotExist) {
		b.AddRedacted(name, text, err)
	}
}

// AddList adds the result of an API listing.
func AddList[T any](b *Bundle, name string, list Listing[T]) {
	v, _, err := list()
	b.AddJSON(name, v, err)
}

// maxBundleRows bounds the tables that a bundle lists. Listing takes several times
// the memory of the table, and a bundle must not get an agent OOM-killed.
const maxBundleRows = 50_000

// UpToLimit returns list, or a listing that fails if there are too many rows.
func UpToLimit[T any](rows int, list Listing[T]) Listing[T] {
	if rows <= maxBundleRows {
		return list
	}
	return func() (none T, _ []<-chan struct{}, _ error) {
		return none, nil, fmt.Errorf(
			"omitted: it has %d entries, and the limit is %d; the CLI's list commands can show them",
			rows, maxBundleRows)
	}
}

// secrets matches tokens and keys in a log. Causeway logs none, but bundles are
// shared with others.
var secrets = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`cm[0-9]+\.[A-Za-z0-9_-]+|` +
		`-----BEGIN [A-Z ]*PRIVATE KEY-----[^-]*-----END [A-Z ]*PRIVATE KEY-----|` +
		`\b[A-Za-z0-9+/]{43}=`)
})

// TailOfLog returns as much of the end of a file as a bundle takes.
func TailOfLog(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return []byte("the agent does not log to a file: use journalctl or kubectl logs\n"), nil
	}
	if size := info.Size(); size > maxBundleLog {
		if _, err := f.Seek(size-maxBundleLog, io.SeekStart); err != nil {
			return nil, err
		}
	}
	return io.ReadAll(io.LimitReader(f, maxBundleLog))
}
