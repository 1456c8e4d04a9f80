package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/internal/problem"
)

// connDir has the pins of the maps whose names start with connPrefix, and of the
// extensions. Those, and the arrays that hold them, start with extensionPrefix.
const (
	connDirName     = "connections"
	connDir         = "programs/" + connDirName
	connPrefix      = "conn_"
	extensionPrefix = connPrefix + "more_"
)

// connKind describes one of the tables of bpf/lib/conn_table.h.
//
// The NAT table also holds the node's own connections to a scoped peer, and in chained mode
// those from another node's proxy or NAT. If it is full, the former are dropped without a
// reset.
//
// A TCP client whose IP is not translated keeps its source port too, unless it already uses
// that port for another address of the same backend. If that address is the backend's own, the
// new connection opens with its second SYN.
type connKind struct {
	resource string
	// extensions is the array of its extensions, and entries the number of entries
	// per slot.
	extensions string
	entries    uint32
	keys       keyLister
}

var connKinds = [sweepConnTableCONN_TABLES]connKind{
	sweepConnTableCONN_NAT:        {"nat-connections", bpfMapConnMoreNat, 2, keysOf[bpfNatTuple, bpfNat]},
	sweepConnTableCONN_MASQUERADE: {"masqueraded-connections", bpfMapConnMoreMasq, 2, keysOf[bpfNatTuple, bpfMasquerade]},
	sweepConnTableCONN_POLICY:     {"policy-connections", judgeMapConnMorePolicy, 1, keysOf[judgeLinkTuple, judgeConnection]},
	sweepConnTableCONN_REDIRECT:   {"redirected-connections", judgeMapConnMoreDetour, 2, keysOf[judgeLinkTuple, judgeDetour]},
}

// connTables creates and removes the segments of the connection tables.
type connTables struct {
	dir   string
	limit uint32

	ledgers, holders, rejections, drops *ebpf.Map
	limits                              table[uint32, uint32]
	ledgerSpec                          *ebpf.MapSpec

	// shared has the maps in dir, by name. Like the programs, it changes only while
	// the datapath or its policies are loaded.
	shared       map[string]*ebpf.Map
	natSweeps    sweepPrograms
	policySweeps policySweepPrograms
	policyFirst  *lazyMap

	// tables has those that the node uses.
	tables [sweepConnTableCONN_TABLES]atomic.Pointer[connTable]
	// mu serializes the upkeep, and guards the tables' mutable fields.
	mu    sync.Mutex
	round uint32
	// failure is the last upkeep's.
	failure problem.Failure
}

// connTable is a table in use.
// A redirected connection expires after 10 minutes without a keepalive, and a deleted pod's
// entries are freed after a minute.
type connTable struct {
	connKind
	all     *connTables
	id      sweepConnTable
	first   firstSegment
	outer   *ebpf.Map
	sweeper *ebpf.Program
	sizes   segmentSizes

	segments int
	// draining means that the last segment gets no new connections.
	draining bool
	// Times since boot.
	started, swept, sweepCost, nextAdoption time.Duration

	usage atomic.Pointer[connUsage]
}

func newConnTables(pinDir string, spec *ebpf.CollectionSpec, limit int) (*connTables, error) {
	c := &connTables{
		dir: filepath.Join(pinDir, connDir), limit: uint32(limit),
		shared: map[string]*ebpf.Map{},
	}
	// An unprivileged proxy opens extensions through this directory; see connEntries.
	err := errors.Join(os.MkdirAll(c.dir, 0o700), os.Chmod(c.dir, 0o711))
	if err == nil {
		err = c.share(spec)
	}
	if err == nil {
		err = c.unpinUnknown()
	}

	if err != nil {
		return nil, errors.Join(err, c.Close())
	}

	c.ledgers = c.shared[bpfMapConnLedgers]
	c.holders = c.shared[bpfMapConnHolders]
	c.rejections = c.shared[bpfMapConnRejections]
	c.limits.m = c.shared[bpfMapConnSettings]
	c.ledgerSpec = spec.Maps[bpfMapConnLedgers].InnerMap.Copy()
	c.ledgerSpec.Name = "conn_ledger"
	return c, nil
}

// share opens or creates an object's maps that belong in the directory.
func (c *connTables) share(spec *ebpf.CollectionSpec) error {
	for name, m := range spec.Maps {
		if !strings.HasPrefix(name, connPrefix) || c.shared[name] != nil {
			continue
		}
		pinned, err := c.pin(m.Copy())
		if err != nil {
			return err
		}
		c.shared[name] = pinned
	}
	return nil
}

// unpinUnknown frees the maps that another version has left in the directory. It keeps all
// extensions, because those of the policy tables are opened later.
func (c *connTables) unpinUnknown() error {
	pins, err := os.ReadDir(c.dir)
	for _, pin := range pins {
		if name := pin.Name(); c.shared[name] == nil && !strings.HasPrefix(name, extensionPrefix) {
			err = errors.Join(err, os.Remove(filepath.Join(c.dir, name)))
		}
	}
	if err != nil {
		return fmt.Errorf("remove the unused maps in %s: %w", c.dir, err)
	}
	return nil
}

func (c *connTables) pin(spec *ebpf.MapSpec) (*ebpf.Map, error) {
	spec.Pinning = ebpf.PinByName
	m, err := ebpf.NewMapWithOptions(spec, ebpf.MapOptions{PinPath: c.dir})
	if err != nil {
		return nil, fmt.Errorf("create map %s in %s: %w", spec.Name, c.dir, err)
	}
	return m, nil
}

// Close releases the file descriptors. The maps stay pinned.
func (c *connTables) Close() error {
	err := errors.Join(c.natSweeps.Close(), c.policySweeps.Close())
	for _, m := range c.shared {
		err = errors.Join(err, m.Close())
	}
	if c.policyFirst != nil {
		err = errors.Join(err, c.policyFirst.Close())
	}
	return err
}

// find returns a table with the segments that it has in the kernel.
func (c *connTables) find(id sweepConnTable) *connTable {
	t := &connTable{
		connKind: connKinds[id], all: c, id: id, outer: c.shared[connKinds[id].extensions],
	}
	var mapID uint32
	for t.segments < connSegments && c.ledgers.Lookup(t.ledger(t.segments), &mapID) == nil {
		t.segments++
	}
	return t
}

// use lets a table admit connections. It is idempotent.
func (c *connTables) use(id sweepConnTable, first firstSegment, sweeper *ebpf.Program) error {
	if c.tables[id].Load() != nil {
		return nil
	}

	cpus, err := ebpf.PossibleCPU()
	if err != nil {
		return err
	}

	t := c.find(id)
	t.first, t.sweeper, t.started = first, sweeper, uptime()
	t.sizes = sizeSegments(first.capacity, t.entries, uint32(cpus))
	err = t.ensureStorage()
	if err == nil && t.segments == 0 {
		err = t.begin()
	}

	rejections, countErr := t.countRejections()
	t.usage.Store(&connUsage{connRejections: rejections})
	if err = errors.Join(err, countErr, t.writeLimits()); err != nil {
		return fmt.Errorf("set up the table of %s: %w", t.resource, err)
	}
	c.tables[id].Store(t)
	return nil
}

// begin creates the first segment's ledger. The pinned map may be full
// already, so its entries get their slots before a new connection can evict one.
func (t *connTable) begin() error {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	if err := t.grow(); err != nil {
		return err
	}
	return t.adopt(0)
}

// discard frees a table that the node no longer uses.
func (c *connTables) discard(id sweepConnTable) (err error) {
	for t := c.find(id); t.segments > 0 && err == nil; {
		err = t.shrink()
	}
	return err
}

func (t *connTable) ledger(segment int) uint32 { return uint32(t.id)*connSegments + uint32(segment) }

// limit returns how many slots of a segment the configured limit allows.
func (t *connTable) limit(segment int) uint32 { return t.sizes.usable(segment, t.all.limit) }

func (t *connTable) writeLimits() (err error) {
	for segment := range connSegments {
		limit := t.limit(segment)
		if segment >= t.segments || (t.draining && segment == t.segments-1) {
			limit = 0
		}
		err = errors.Join(err, t.all.limits.put(t.ledger(segment), limit))
	}
	return err
}

// grow adds a segment. It exists once it has a ledger, so an interrupted attempt
// can be repeated.
func (t *connTable) grow() error {
	segment := t.segments
	if segment > 0 {
		if err := errors.Join(t.createFirst(), t.addExtension(segment)); err != nil {
			return err
		}
		t.nextAdoption = 0 // The extension may have entries of the first segment.
	}

	// A discarded ledger leaves its counts behind.
	holders := make([]uint32, t.all.holders.MaxEntries()/t.all.ledgers.MaxEntries())
	for i := range holders {
		holders[i] = t.ledger(segment)*uint32(len(holders)) + uint32(i)
	}

	if _, err := t.all.holders.BatchUpdate(holders, make([]bpfConnHolder, len(holders)), nil); err != nil {
		return err
	}

	spec := t.all.ledgerSpec.Copy()
	spec.MaxEntries = t.sizes[segment]
	ledger, err := ebpf.NewMap(spec)
	if err != nil {
		return err
	}
	defer ledger.Close()
	if err := t.all.ledgers.Put(t.ledger(segment), ledger); err != nil {
		return err
	}
	t.segments++
	return nil
}

func (t *connTable) addExtension(segment int) error {
	const spare = 4096 // for entries that have lost their partner in a race
	name := extensionName(t.extensions, segment)
	extension, err := t.all.pin(&ebpf.MapSpec{
		Name: name, Type: ebpf.Hash, Flags: unix.BPF_F_NO_PREALLOC,
		KeySize: t.first.keySize, ValueSize: t.first.valueSize,
		MaxEntries: t.sizes[segment]*t.entries + spare,
	})
	if err != nil {
		return err
	}
	defer extension.Close()
	return errors.Join(os.Chmod(filepath.Join(t.all.dir, name), 0o644), t.outer.Put(uint32(segment-1), extension))
}

// shrink removes the last segment, with any connections in it.
func (t *connTable) shrink() error {
	segment := t.segments - 1
	if err := errors.Join(t.all.limits.put(t.ledger(segment), 0), t.all.ledgers.Delete(t.ledger(segment))); err != nil {
		return err
	}

	t.segments = segment
	t.draining = false
	if segment == 0 {
		return nil
	}

	err := os.Remove(filepath.Join(t.all.dir, extensionName(t.extensions, segment)))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return errors.Join(err, t.outer.Delete(uint32(segment-1)))
}

// loadNAT starts the tables that need no policy.
func (c *connTables) loadNAT(l *loader, nat *lazyMap, variables map[string]any, masquerades bool) error {
	c.drops = l.maps[bpfMapDrops]
	if err := l.load(&c.natSweeps, _SweepBytes, variables); err != nil {
		return err
	}
	if err := c.useLazy(sweepConnTableCONN_NAT, nat, c.natSweeps.SweepNat); err != nil {
		return err
	}
	if !masquerades {
		return c.discard(sweepConnTableCONN_MASQUERADE)
	}
	return c.use(sweepConnTableCONN_MASQUERADE, preallocated(l.maps[bpfMapMasquerades]), c.natSweeps.SweepMasquerade)
}

// usePolicy starts the tables of the policy programs, as far as their maps exist.
func (c *connTables) usePolicy(v *PolicyView) error {
	if c.policyFirst == nil {
		c.policyFirst = newLazyPolicyMap(v.pinDir, policyConnsMap)
	}
	if err := c.useLazy(sweepConnTableCONN_POLICY, c.policyFirst, c.policySweeps.SweepConnection); err != nil {
		return err
	}
	detours, err := v.lazy[detoursMap].open()
	if detours == nil {
		return err
	}
	return c.use(sweepConnTableCONN_REDIRECT, preallocated(detours), c.policySweeps.SweepRedirect)
}

// closePolicy undoes usePolicy, for a view that is about to be closed.
func (c *connTables) closePolicy() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tables[sweepConnTableCONN_POLICY].Store(nil)
	c.tables[sweepConnTableCONN_REDIRECT].Store(nil)
	return c.policySweeps.Close()
}
