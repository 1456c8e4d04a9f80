package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cilium/ebpf"
)

// The pins of the maps that are declared with LAZY_MAP; see bpf/lib/lazy_map.h.
const (
	sessionsMap         = "sessions"
	exportsMap          = "peer_exports"
	clusterSlotsMap     = "cluster_slots"
	gatewayPortsMap     = "gateway_ports"
	dualPeersMap        = "dual_peers"
	namedMap            = "policy_named"
	detoursMap          = "policy_detours"
	policyConnsMap      = "policy_conns"
	natMap              = "nat"
	backendsMap         = "backends"
	slotsMap            = "slots"
	splitsMap           = "splits"
	maglevMap           = "maglev"
	outsideFrontendsMap = "outside_frontends"
	gatewayIPsMap       = "gateway_ips"
	l7AddressesMap      = "l7_addresses"
	l7TargetsMap        = "l7_targets"

	slotSuffix = "_slot"
)

// lazyMap is a pinned map that is created by the first write, in any process,
// and reads as empty until then. It is safe for concurrent use.
//
// The pin is authoritative and the slot follows it, because a process may die
// between the two writes, and resizing replaces only the pin.
//
// One of the sizedMaps also starts small, and grows; see lazygrowth.go.
type lazyMap struct {
	pinDir, name string
	spec         func() (*ebpf.MapSpec, error)

	m      atomic.Pointer[ebpf.Map]
	mu     sync.Mutex // serializes create
	linked bool       // the slot is known to hold m

	// watched is the pin that m was opened from, if another process may replace it.
	watched *atomic.Pointer[fs.FileInfo]
}

// addLazySpecs adds an object's lazy maps to its spec, for use with
// LoadAndAssign, which skips them. It also shrinks the slots' templates: the
// kernel allocates those in full, but ignores their capacity.
func addLazySpecs(spec *ebpf.CollectionSpec) {
	for slot, outer := range maps.Clone(spec.Maps) {
		if name, ok := strings.CutSuffix(slot, slotSuffix); ok && outer.InnerMap != nil {
			inner := outer.InnerMap.Copy()
			inner.Name = name
			outer.InnerMap.MaxEntries = 1
			spec.Maps[name] = inner
		}
	}
}

func newLazyMap(pinDir string, spec *ebpf.MapSpec) *lazyMap {
	return &lazyMap{
		pinDir: pinDir, name: spec.Name,
		spec: func() (*ebpf.MapSpec, error) { return spec, nil },
	}
}

// newLazyPolicyMap parses the policy object only if it needs the map's spec.
func newLazyPolicyMap(pinDir, name string) *lazyMap {
	return &lazyMap{pinDir: pinDir, name: name, spec: sync.OnceValues(func() (*ebpf.MapSpec, error) {
		spec, err := loadJudge()
		if err != nil {
			return nil, err
		}
		addLazySpecs(spec)
		return spec.Maps[name], nil
	})}
}

func (l *lazyMap) path() string { return filepath.Join(l.pinDir, l.name) }

// open returns the map, or nil if no process has created it.
func (l *lazyMap) open() (*ebpf.Map, error) {
	if l.watched != nil {
		l.forgetIfReplaced()
	}
	if m := l.m.Load(); m != nil {
		return m, nil
	}

	m, err := ebpf.LoadPinnedMap(l.path(), nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("open map %s: %w", l.path(), err)
	}

	if !l.m.CompareAndSwap(nil, m) {
		err = m.Close()
	}
	return l.m.Load(), err
}

// adopt makes the slot match the pin. The agent calls it before it attaches programs.
func (l *lazyMap) adopt() error {
	m, err := l.open()
	if m == nil {
		return err
	}
	spec, err := l.spec()
	if err != nil {
		return err
	}
	if l.grows() {
		spec = withCapacity(spec, m.MaxEntries())
	}
	if err := spec.Compatible(m); err != nil {
		return errIncompatible(l.pinDir, fmt.Errorf("map %s: %w", l.name, err))
	}
	return l.create()
}

// create makes the map available to the programs. It is idempotent. The first
// call takes tens of milliseconds, because the kernel waits for running programs.
func (l *lazyMap) create() error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.linked {
		return nil
	}

	m, err := l.open()
	if m == nil && err == nil {
		m, err = l.pinNew()
	}
	if err == nil {
		err = l.link(m)
	}

	if err != nil {
		return fmt.Errorf("create map %s: %w", l.path(), err)
	}
	l.linked = true
	return nil
}

func (l *lazyMap) pinNew() (*ebpf.Map, error) {
	spec, err := l.spec()
	if err != nil {
		return nil, err
	}

	if l.grows() {
		spec = withCapacity(spec, min(initialCapacity, spec.MaxEntries))
	}

	m, err := ebpf.NewMap(spec)
	if err != nil {
		return nil, err
	}
	defer m.Close()
	if err := m.Pin(l.path()); err != nil && !errors.Is(err, fs.ErrExist) { // Another process was faster.
		return nil, err
	}

	pinned, err := l.open()
	if pinned == nil {
		return nil, cmp.Or(err, fs.ErrNotExist)
	}
	return pinned, err
}

func (l *lazyMap) link(m *ebpf.Map) error {
	slot, err := ebpf.LoadPinnedMap(l.path()+slotSuffix, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // No program reads the map.
	}
	if err != nil {
		return err
	}
	defer slot.Close()
	info, err := m.Info()
	if err != nil {
		return err
	}

	var current uint32
	if id, _ := info.ID(); slot.Lookup(uint32(0), &current) == nil && current == uint32(id) {
		return nil
	}
	return slot.Put(uint32(0), m)
}

// Close releases the file descriptor. The map stays pinned.
func (l *lazyMap) Close() error { return l.m.Load().Close() }

// The remaining methods implement kernelMap.

func (l *lazyMap) Lookup(key, valueOut any) error {
	m, err := l.open()
	if m == nil {
		return cmp.Or(err, ebpf.ErrKeyNotExist)
	}
	return m.Lookup(key, valueOut)
}

func (l *lazyMap) BatchLookup(
	cursor *ebpf.MapBatchCursor, keys, values any, opts *ebpf.BatchOptions,
) (int, error) {
	m, err := l.open()
	if m == nil {
		return 0, cmp.Or(err, ebpf.ErrKeyNotExist)
	}
	return m.BatchLookup(cursor, keys, values, opts)
}

func (l *lazyMap) Delete(key any) error {
	m, err := l.open()
	if m == nil {
		return cmp.Or(err, ebpf.ErrKeyNotExist)
	}
	return m.Delete(key)
}

func (l *lazyMap) LookupAndDelete(key, valueOut any) error {
	m, err := l.open()
	if m == nil {
		return cmp.Or(err, ebpf.ErrKeyNotExist)
	}
	return m.LookupAndDelete(key, valueOut)
}

func (l *lazyMap) Put(key, value any) error {
	if err := l.create(); err != nil {
		return err
	}

	err := l.m.Load().Put(key, value)
	if !isFull(err) || l.m.Load().MaxEntries() >= l.MaxEntries() {
		return err
	}
	if err := l.grow(); err != nil {
		return fmt.Errorf("enlarge it; check the agent's memory limit: %w", err)
	}
	return l.m.Load().Put(key, value)
}

func (l *lazyMap) BatchUpdate(keys, values any, opts *ebpf.BatchOptions) (int, error) {
	if err := l.create(); err != nil {
		return 0, err
	}
	return l.m.Load().BatchUpdate(keys, values, opts)
}

// Iterate requires that the map exists.
func (l *lazyMap) Iterate() *ebpf.MapIterator { return l.m.Load().Iterate() }

// MaxEntries returns the limit of a map that grows. For any other, it is 0 until the map exists.
func (l *lazyMap) MaxEntries() uint32 {
	if l.grows() {
		spec, _ := l.spec() // Only those of policies can fail.
		return spec.MaxEntries
	}
	if m, _ := l.open(); m != nil {
		return m.MaxEntries()
	}
	return 0
}

func (l *lazyMap) Info() (*ebpf.MapInfo, error) {
	m, err := l.open()
	if m == nil {
		return nil, cmp.Or(err, fs.ErrNotExist)
	}
	return m.Info()
}

func (l *lazyMap) String() string { return l.name }

// lazyMaps holds lazy maps by name.
type lazyMaps map[string]*lazyMap

func (all lazyMaps) each(do func(*lazyMap) error) (err error) {
	for _, l := range all {
		err = errors.Join(err, do(l))
	}
	return err
}
