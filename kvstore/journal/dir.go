package journal

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"

	"causeway/internal/atomicfile"
)

// runFile names the run that last used a Dir.
const runFile = "run"

// Run identifies one run of an agent.
type Run struct {
	// Kernel identifies the boot and the BPF maps.
	Kernel string
	// Incarnation is different in each run, whatever its release.
	Incarnation uint64
	// Durable keeps the journals when Kernel changes.
	Durable bool
}

func (r Run) String() string { return fmt.Sprintf("%s %d\n", r.Kernel, r.Incarnation) }

// Dir is a directory of journals. It is safe for concurrent use. A nil Dir saves
// nothing.
type Dir struct {
	path   string
	kernel string
	log    *slog.Logger
	// rebooted is true if the journals have outlived the kernel state.
	durable, rebooted bool

	mu     sync.Mutex
	opened map[string]bool
}

// OpenDir prepares a directory for a run. It keeps the journals only if they are
// from the previous incarnation and, unless they are durable, the same kernel
// state. Otherwise they may have missed changes.
//
// The caller must have saved run.Incarnation, so that the next run discards the
// journals if OpenDir fails.
func OpenDir(path string, run Run, previous uint64, log *slog.Logger) (*Dir, error) {
	file := filepath.Join(path, runFile)
	d := &Dir{path: path, kernel: run.Kernel, log: log, durable: run.Durable, opened: map[string]bool{}}
	last, _ := os.ReadFile(file) // if that fails, the journals are discarded
	kernel, follows := strings.CutSuffix(string(last), Run{Incarnation: previous}.String())
	if follows && (run.Durable || kernel == run.Kernel) {
		d.kernel, d.rebooted = kernel, kernel != run.Kernel // the headers have a hash of it
	} else if err := os.RemoveAll(path); err != nil {
		return nil, err
	}
	write := os.WriteFile
	run.Kernel = d.kernel
	if run.Durable {
		write = atomicfile.Write
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	if err := write(file, []byte(run.String()), 0o600); err != nil {
		return nil, err
	}
	return d, nil
}

// Open returns the journal with the name. It has the previous run's entries if
// that gave the same owner, which describes their source.
//
// A name is opened again when its source is replaced. The earlier Journal must be
// closed by then, and its entries are discarded.
func (d *Dir) Open(name, owner string) *Journal {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	j := &Journal{path: filepath.Join(d.path, name), log: d.log, durable: d.durable}
	j.header.owner = xxhash.Sum64String(d.kernel + "\n" + name + "\n" + owner)
	if d.opened[name] {
		j.remove()
	} else {
		j.open(d.rebooted)
	}
	d.opened[name] = true
	return j
}

// Retain removes the journals whose names have the prefix, unless keep returns true
// for the rest of the name. They must not be open.
func (d *Dir) Retain(prefix string, keep func(rest string) bool) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	files, _ := os.ReadDir(d.path) // the next call tries again
	for _, file := range files {
		name := strings.TrimSuffix(file.Name(), tempSuffix)
		if rest, ok := strings.CutPrefix(name, prefix); !ok || keep(rest) {
			continue
		}
		d.opened[name] = true
		if err := os.RemoveAll(filepath.Join(d.path, file.Name())); err != nil {
			d.log.Warn("failed to remove saved state that is no longer used", "error", err)
		}
	}
}
