package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// MapSizes holds the capacities of the maps that grow with the mesh, in entries.
// 0 selects the size that the BPF source declares.
type MapSizes struct {
	// Addresses counts the IPs and CIDRs of all pods and nodes.
	Addresses int
	// Backends counts the backends of all Services, once for each port.
	Backends int
	// Frontends counts the Services' pairs of address and port.
	Frontends int
	// Connections limits each connection table. 0 selects a limit by the node's
	// memory and CPUs.
	Connections int
}

// sizedMaps assigns each resizable map to a size. Only user space may add
// entries that cannot be rebuilt, because resizing copies a live map.
var sizedMaps = map[string]string{
	bpfMapAddresses: "addresses",
	backendsMap:     "backends", slotsMap: "backends", clusterSlotsMap: "backends",
	bpfMapFrontends: "frontends", outsideFrontendsMap: "frontends", bpfMapServices: "frontends",
	splitsMap: "frontends",
}

func (s MapSizes) of(size string) int {
	return map[string]int{"addresses": s.Addresses, "backends": s.Backends, "frontends": s.Frontends}[size]
}

// FullError means that a map has no room for a new entry. Its other entries are
// not affected.
type FullError struct {
	// Map is the kernel's name of the map, which is at most 15 bytes long.
	Map      string
	Capacity int
	cause    error
}

func (e *FullError) Unwrap() error { return e.cause }

func (e *FullError) Error() string {
	return fmt.Sprintf("writing map %s: it is full with %d entries", e.Map, e.Capacity)
}

// Full returns the name in [MapUsage] of the size that limits the map, or the
// map's own name if its size is fixed.
func (e *FullError) Full() string {
	for name, size := range sizedMaps {
		if name[:min(len(name), unix.BPF_OBJ_NAME_LEN-1)] == e.Map {
			return size
		}
	}
	return e.Map
}

func isFull(err error) bool { return errors.Is(err, unix.E2BIG) || errors.Is(err, unix.ENOSPC) }

// MapUsage is the occupancy of one of the [MapSizes].
type MapUsage struct {
	// Name is "addresses", "backends" or "frontends".
	Name              string
	Entries, Capacity int
}

// MapUsage returns the occupancy of each of the [MapSizes]. The caller supplies
// the number of addresses, which the datapath does not track.
func (d *Datapath) MapUsage(addresses int) []MapUsage {
	b := d.balancer
	b.mu.Lock()
	defer b.mu.Unlock()

	outside := 0
	for key := range b.frontends {
		if key.outside {
			outside++
		}
	}

	return []MapUsage{
		{"addresses", addresses, int(d.Maps.addresses.m.MaxEntries())},
		{"backends", b.backendIDs.len, int(d.Maps.backends.m.MaxEntries())},
		{"frontends", max(outside, len(b.frontends)-outside, len(b.services)), int(d.Maps.frontends.m.MaxEntries())},
	}
}

// resizeMaps applies the sizes to spec and to the pinned maps. A map whose
// entries do not fit into a smaller size keeps its current one.
func resizeMaps(spec *ebpf.CollectionSpec, pinDir string, sizes MapSizes, log *slog.Logger) error {
	for name, size := range sizedMaps {
		want := spec.Maps[name]
		if n := sizes.of(size); n > 0 {
			want.MaxEntries = uint32(n)
		}
		grows := spec.Maps[name+slotSuffix] != nil
		if err := resizeMap(want, filepath.Join(pinDir, name), grows, log); err != nil {
			return fmt.Errorf("resize map %s to %d entries: %w", name, want.MaxEntries, err)
		}
	}
	return nil
}

// resizeMap replaces a pinned map with a copy of the wanted size. The attached
// programs keep using the original until they are replaced, and both maps have the
// same entries until then. So traffic is unaffected, even if the agent dies.
//
// A map that grows by itself is replaced only if it is too large.
func resizeMap(want *ebpf.MapSpec, path string, grows bool, log *slog.Logger) error {
	old, err := ebpf.LoadPinnedMap(path, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer old.Close()
	fits := old.MaxEntries() == want.MaxEntries || (grows && old.MaxEntries() < want.MaxEntries)
	if fits || withCapacity(want, old.MaxEntries()).Compatible(old) != nil {
		return nil // Loading reports a different layout.
	}

	resized, err := replacePinned(old, withCapacity(want, want.MaxEntries), path)
	if isFull(err) {
		log.Warn("a BPF map has too many entries to shrink; it keeps its size until a later restart",
			"map", want.Name, "size", old.MaxEntries(), "configured", want.MaxEntries)
		want.MaxEntries = old.MaxEntries()
		return nil
	}
	if err != nil {
		return err
	}

	log.Info("resized a BPF map", "map", want.Name, "from", old.MaxEntries(), "to", want.MaxEntries)
	return resized.Close()
}

// replacePinned pins a copy of a map in its place.
func replacePinned(old *ebpf.Map, spec *ebpf.MapSpec, path string) (_ *ebpf.Map, err error) {
	replacement, err := ebpf.NewMap(spec)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			replacement.Close()
		}
	}()
	if err := copyMap(replacement, old); err != nil {
		return nil, err
	}

	// Renaming replaces the pin atomically. A bpffs name cannot contain a dot.
	temporary := path + "_resized"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if err := replacement.Pin(temporary); err != nil {
		return nil, err
	}
	return replacement, os.Rename(temporary, path)
}

func copyMap(to, from *ebpf.Map) error {
	key := make([]byte, from.KeySize())
	value := make([]byte, from.ValueSize())
	all := from.Iterate()
	for all.Next(key, value) {
		if err := to.Put(key, value); err != nil {
			return err
		}
	}
	return all.Err()
}

// adoptMapSizes makes an object file's spec match the maps that it will share.
func adoptMapSizes(spec *ebpf.CollectionSpec, maps map[string]*ebpf.Map) {
	for name, m := range spec.Maps {
		if _, sized := sizedMaps[name]; sized || slices.Contains(nativeMaps, name) ||
			(m.Type == ebpf.LRUHash && maps[name] != nil) {
			m.MaxEntries = maps[name].MaxEntries()
		}
	}
}

// unpinIfDifferent removes a feature's pinned maps if one differs from the spec,
// because the feature was turned on or off or another release created them.
func unpinIfDifferent(spec *ebpf.CollectionSpec, pinDir string, names []string) error {
	fit := true
	for _, name := range names {
		m, err := ebpf.LoadPinnedMap(filepath.Join(pinDir, name), nil)
		fit = fit && err == nil && spec.Maps[name].Compatible(m) == nil
		_ = m.Close()
	}

	if fit {
		return nil
	}

	for _, name := range names {
		if err := os.Remove(filepath.Join(pinDir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("replace map %s: %w", name, err)
		}
	}
	return nil
}
