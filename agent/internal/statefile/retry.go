package statefile

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// minRoom is the free space below which a directory counts as full, in bytes.
const minRoom = 64 << 10

// files has a *file for each path. Like the file system, it belongs to the whole
// process. An agent calls [Forget] when it stops.
var files sync.Map

type file struct {
	path string
	// failure is read without mu, so that a hung disk does not block the status.
	failure atomic.Pointer[error]

	mu      sync.Mutex // held during I/O, so that a retry cannot undo a newer change
	pending *change
	size    int // of the last change
}

func fileAt(path string) *file {
	f, _ := files.LoadOrStore(path, &file{path: path})
	return f.(*file)
}

func filesIn(dir string) (all []*file) {
	prefix := filepath.Clean(dir) + string(filepath.Separator)
	for _, value := range files.Range {
		if f := value.(*file); strings.HasPrefix(f.path, prefix) {
			all = append(all, f)
		}
	}
	slices.SortFunc(all, func(a, b *file) int { return cmp.Compare(a.path, b.path) })
	return all
}

func (f *file) apply(c change, retry bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := c.applyTo(f.path)
	if err == nil {
		f.pending = nil
	} else if retry {
		f.pending = &c
	}
	f.size = len(c.data)
	f.report(err)
	return err
}

func (f *file) report(err error) {
	if err == nil {
		f.failure.Store(nil)
	} else {
		f.failure.Store(&err)
	}
}

func (f *file) retry(probeFile string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pending != nil {
		err := f.pending.applyTo(f.path)
		f.report(err)
		if err == nil {
			f.pending = nil
		}
	} else if f.failure.Load() != nil {
		f.report(probe(probeFile, f.size)) // would the failed Write succeed now?
	}
}

// probe writes a file, because statfs does not show quotas and I/O errors.
func probe(path string, size int) error {
	defer os.Remove(path)
	return os.WriteFile(path, make([]byte, size), 0o600)
}

// Retry applies the pending changes below dir, and tests whether dir is writable.
// [Failure] has the result. Calls for one directory must not overlap.
func Retry(dir string) {
	probeFile := filepath.Join(dir, ".probe")
	for _, f := range filesIn(dir) {
		if f.path != probeFile {
			f.retry(probeFile)
		}
	}
	fileAt(probeFile).report(probe(probeFile, minRoom))
}

// Failure returns why files below dir cannot be written, or nil. It does no I/O.
func Failure(dir string) error {
	for _, f := range filesIn(dir) {
		if err := f.failure.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// Forget drops the pending changes and the failures below dir.
func Forget(dir string) {
	for _, f := range filesIn(dir) {
		f.mu.Lock()
		f.pending = nil
		files.Delete(f.path)
		f.mu.Unlock()
	}
}
