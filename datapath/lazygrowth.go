package datapath

import (
	"io/fs"
	"os"
	"sync/atomic"

	"github.com/cilium/ebpf"
)

// A hash map takes 16 bytes for each possible entry, even without preallocation. So the lazy
// ones among the sizedMaps start small, and a full one is replaced with a larger copy. Only the
// agent's balancer writes them, so no write falls between the copy and the replacement.
const (
	initialCapacity = 4096
	growthFactor    = 8
)

func (l *lazyMap) grows() bool { return l.spec != nil && sizedMaps[l.name] != "" }

func withCapacity(spec *ebpf.MapSpec, entries uint32) *ebpf.MapSpec {
	spec = spec.Copy()
	spec.MaxEntries = entries
	spec.Pinning = ebpf.PinNone
	return spec
}

// grow replaces the map. Both have the same entries until it returns, so packets notice nothing.
func (l *lazyMap) grow() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	spec, err := l.spec()
	if err != nil {
		return err
	}

	old := l.m.Load()
	larger, err := replacePinned(old, withCapacity(spec, min(growthFactor*old.MaxEntries(), spec.MaxEntries)), l.path())
	if err != nil {
		return err
	}

	// A reader may still use the old map, so the garbage collector closes it.
	l.m.Store(larger)
	err = l.link(larger)
	l.linked = err == nil
	return err
}

// watchLazyMap returns a map for a process other than the agent. It creates nothing, and
// follows the agent's replacements.
func watchLazyMap(pinDir, name string) *lazyMap {
	return &lazyMap{pinDir: pinDir, name: name, watched: new(atomic.Pointer[fs.FileInfo])}
}

func (l *lazyMap) forgetIfReplaced() {
	now, err := os.Stat(l.path())
	if err != nil {
		return
	}
	if before := l.watched.Swap(&now); before != nil && !os.SameFile(*before, now) {
		l.m.Store(nil)
	}
}
