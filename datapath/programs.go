package datapath

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"

	"github.com/cilium/ebpf"
)

// loader loads programs, or reuses those that an earlier process loaded from
// the same object with the same variables and maps. Reuse skips the verifier,
// which accounts for half of an agent's startup cost.
type loader struct {
	// dir has a subdirectory of pinned programs for each loaded object.
	dir  string
	maps map[string]*ebpf.Map
	// identity lists the map IDs, because programs are bound to the maps that
	// they were loaded with.
	identity string
	used     map[string]bool
	flows    bool
	cpus     int
}

func newLoader(cfg Config, maps *bpfMaps, conns map[string]*ebpf.Map) (*loader, error) {
	l := &loader{
		dir: filepath.Join(cfg.PinDir, "programs"), used: map[string]bool{connDirName: true},
		maps: pinnedMaps(maps), flows: !cfg.DisableFlows, cpus: cfg.cpuCount(),
	}
	return l.with(conns)
}

// pinnedMaps returns the maps that the objects share, by name. Of an unpinned map, such
// as scratch, each object has its own copy.
func pinnedMaps(all *bpfMaps) map[string]*ebpf.Map {
	pinned := map[string]*ebpf.Map{}
	for field, value := range reflect.ValueOf(all).Elem().Fields() {
		if m := value.Interface().(*ebpf.Map); m.IsPinned() {
			pinned[field.Tag.Get("ebpf")] = m
		}
	}
	return pinned
}

// with returns a copy of the loader with additional maps.
func (l loader) with(more ...map[string]*ebpf.Map) (*loader, error) {
	l.maps = maps.Clone(l.maps)
	for _, m := range more {
		maps.Copy(l.maps, m)
	}

	ids := map[string]ebpf.MapID{}
	for name, m := range l.maps {
		info, err := m.Info()
		if err != nil {
			return nil, fmt.Errorf("get the ID of map %s: %w", name, err)
		}
		id, ok := info.ID()
		if !ok {
			return nil, fmt.Errorf("the kernel reports no ID for map %s; Linux 6.1 or later is required", name)
		}
		ids[name] = id
	}

	l.identity = fmt.Sprint(ids)
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the directory for pinned programs: %w", err)
	}
	return &l, nil
}

// load fills in programs, which points to the object's generated struct. It
// ignores variables that the object does not declare.
func (l *loader) load(programs any, object []byte, variables map[string]any) error {
	sum := sha256.New()
	sum.Write(object)
	fmt.Fprintf(sum, "%v %s %t %d", variables, l.identity, l.flows, l.cpus) // fmt sorts map keys.
	name := hex.EncodeToString(sum.Sum(nil)[:16])
	l.used[name] = true
	if l.loadPinned(programs, name) {
		return nil
	}

	c, err := l.loadObject(name, object, variables)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Assign(programs); err != nil {
		return fmt.Errorf("reuse the loaded programs: %w", err)
	}
	return nil
}

// loadPinned fills in programs from the pins under name. It returns false if
// any is missing or cannot be opened, in which case all must be reloaded.
func (l *loader) loadPinned(programs any, name string) bool {
	entries, err := os.ReadDir(filepath.Join(l.dir, name))
	if err != nil {
		return false
	}

	c := &ebpf.Collection{Programs: map[string]*ebpf.Program{}}
	defer c.Close()
	for _, e := range entries {
		p, err := ebpf.LoadPinnedProgram(filepath.Join(l.dir, name, e.Name()), nil)
		if err != nil {
			return false
		}
		c.Programs[e.Name()] = p
	}
	return c.Assign(programs) == nil
}

// loadObject loads an object and pins its programs under name.
func (l *loader) loadObject(
	name string, object []byte, variables map[string]any,
) (*ebpf.Collection, error) {
	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(object))
	if err != nil {
		return nil, fmt.Errorf("reading the programs: %w", err)
	}

	sizeLRUs(spec, l.cpus)
	if err := configureFlows(spec, l.flows); err != nil {
		return nil, err
	}

	adoptMapSizes(spec, l.maps)
	for name, value := range variables {
		if v := spec.Variables[name]; v != nil {
			if err := v.Set(value); err != nil {
				return nil, fmt.Errorf("setting %s: %w", name, err)
			}
		}
	}

	c, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: l.replacements(spec)})
	if verifier := (*ebpf.VerifierError)(nil); errors.As(err, &verifier) {
		return nil, fmt.Errorf("the kernel rejected a BPF program: %w %s", err, seeKernels)
	}
	if err != nil {
		return nil, fmt.Errorf("loading the programs: %w", err)
	}
	if err := l.pin(name, c); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// replacements returns the loader's maps that an object declares.
func (l *loader) replacements(spec *ebpf.CollectionSpec) map[string]*ebpf.Map {
	shared := maps.Clone(l.maps)
	maps.DeleteFunc(shared, func(name string, _ *ebpf.Map) bool { return spec.Maps[name] == nil })
	return shared
}

// pin pins the programs atomically: a later process finds all of them or none.
func (l *loader) pin(name string, c *ebpf.Collection) error {
	dir := filepath.Join(l.dir, name)
	unfinished := filepath.Join(l.dir, "unfinished")
	if err := errors.Join(os.RemoveAll(dir), os.RemoveAll(unfinished), os.Mkdir(unfinished, 0o700)); err != nil {
		return fmt.Errorf("create the directory for pinned programs: %w", err)
	}

	for name, p := range c.Programs {
		if err := p.Pin(filepath.Join(unfinished, name)); err != nil {
			return fmt.Errorf("pinning program %s: %w", name, err)
		}
	}

	if err := os.Rename(unfinished, dir); err != nil {
		return fmt.Errorf("pinning programs: %w", err)
	}
	return nil
}

// pruneUnused unpins the programs of earlier processes that this one did not
// load. Attached programs keep running until they are replaced.
func (l *loader) pruneUnused() error {
	entries, err := os.ReadDir(l.dir)
	errs := []error{err}
	for _, e := range entries {
		if !l.used[e.Name()] {
			errs = append(errs, os.RemoveAll(filepath.Join(l.dir, e.Name())))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("removing pinned programs of an earlier start: %w", err)
	}
	return nil
}
