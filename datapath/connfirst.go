package datapath

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
)

// firstSegment is a table's preallocated map; see bpf/lib/conn_table.h.
type firstSegment struct {
	m                            kernelMap
	capacity, keySize, valueSize uint32
	// lazy is m, if that is created only when the table grows.
	lazy *lazyMap
}

func preallocated(m *ebpf.Map) firstSegment {
	return firstSegment{m: m, capacity: m.MaxEntries(), keySize: m.KeySize(), valueSize: m.ValueSize()}
}

// useLazy is use for a table that can begin without its preallocated map.
func (c *connTables) useLazy(id sweepConnTable, l *lazyMap, sweeper *ebpf.Program) error {
	if c.tables[id].Load() != nil {
		return nil
	}
	spec, err := l.spec()
	if err != nil {
		return err
	}
	if err := l.adopt(); err != nil {
		return err
	}

	first := firstSegment{m: l, lazy: l, capacity: spec.MaxEntries, keySize: spec.KeySize, valueSize: spec.ValueSize}
	return c.use(id, first, sweeper)
}

// ensureStorage gives the first segment's entries a map: their own, or else the first extension.
func (t *connTable) ensureStorage() error {
	if t.first.m.MaxEntries() > 0 {
		return t.createFirst()
	}
	return t.addExtension(1)
}

// createFirst creates the preallocated map if it is missing. It also pins it beside the
// extensions, where a proxy that has dropped root can open it later.
func (t *connTable) createFirst() error {
	l := t.first.lazy
	if l == nil {
		return nil
	}
	if err := l.create(); err != nil {
		return err
	}

	second, err := l.m.Load().Clone()
	if err != nil {
		return err
	}
	defer second.Close()
	path := filepath.Join(t.all.dir, extensionName(t.extensions, 0))
	if err := second.Pin(path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return os.Chmod(path, 0o644)
}

// holdsEntries reports whether an extension has any. Those that the first one has taken for the
// first segment are in none of its slots, until they have been adopted.
func (t *connTable) holdsEntries(segment int) (bool, error) {
	var extension *ebpf.Map
	if err := t.outer.Lookup(uint32(segment-1), &extension); err != nil {
		return false, err
	}
	defer extension.Close()

	key, err := extension.NextKeyBytes(nil)
	return key != nil, err
}
