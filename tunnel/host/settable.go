package host

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/google/nftables"

	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/upkeep"
)

// setTable is an nftables table with fixed rules, which exists only while its sets
// have elements.
type setTable struct {
	mu    sync.Mutex
	f     Firewall
	table *nftables.Table
	sets  func(*nftables.Table) []*nftables.Set
	// modules names the kernel modules that the rules need.
	modules string
	// inherited holds the previous agent's elements, and is nil until they are read.
	inherited setElements
	// written holds the elements of the last successful write.
	written setElements
}

func newSetTable(name, modules string, chains []chain, sets func(*nftables.Table) []*nftables.Set) (*setTable, error) {
	space, err := namespace.Current()
	if err != nil {
		return nil, err
	}
	return &setTable{
		f:     Firewall{table: name, chains: chains, mark: markOf(chains), netns: space},
		table: inetTable(name),
		sets:  sets, modules: modules,
	}, nil
}

// Close releases the namespace handle. The table remains.
func (r *setTable) Close() error { return r.f.Close() }

// set replaces the elements. Until complete is set, it also keeps the previous
// agent's, and reports whether there are any.
func (r *setTable) set(want setElements, complete bool) (inherits bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.inherited == nil {
		if err := r.inherit(); err != nil {
			return false, err
		}
	}
	if complete {
		clear(r.inherited)
	}
	for set, keys := range r.inherited {
		for key := range keys {
			want.add(set, []byte(key))
		}
	}
	if r.written == nil || !maps.EqualFunc(want, r.written, maps.Equal) {
		if err = r.write(want); err == nil {
			r.written = want
		}
	}
	return len(r.inherited) > 0, err
}

// Keep restores the table after external changes. Pass it to [upkeep.Upkeep.Add].
func (r *setTable) Keep(repairs *upkeep.Repairs) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.written == nil {
		return nil
	}
	if len(r.written) == 0 {
		return r.f.keepAbsent(repairs)
	}

	conn, err := r.f.open()
	if err != nil {
		return err
	}
	if complete, err := r.f.complete(conn); !complete || err != nil || !r.hasElements(conn) {
		repairs.Do("firewall", "nftables table inet "+r.table.Name, func() error { return r.write(r.written) })
	}
	return nil
}

// hasElements reports whether the sets are as they were written. A saved ruleset has the same
// rules, but the elements of its time.
func (r *setTable) hasElements(conn *nftables.Conn) bool {
	return !slices.ContainsFunc(r.sets(r.table), func(set *nftables.Set) bool {
		return !setEquals(conn, set, r.written[set.Name])
	})
}

// setEquals reports whether a set in the kernel has exactly these keys.
func setEquals(conn *nftables.Conn, set *nftables.Set, keys map[string]struct{}) bool {
	elements, err := conn.GetSetElements(set)
	if err != nil || len(elements) != len(keys) {
		return false
	}

	return !slices.ContainsFunc(elements, func(e nftables.SetElement) bool {
		_, wanted := keys[string(e.Key)]
		return !wanted
	})
}

// inherit reads the elements in the kernel.
func (r *setTable) inherit() error {
	conn, err := r.f.open()
	if err != nil {
		return err
	}
	r.inherited = setElements{}
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	// A kernel without nftables has no table, and write reports that.
	if err != nil || !slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == r.table.Name }) {
		r.written = setElements{}
		return nil
	}
	for _, set := range r.sets(r.table) {
		elements, _ := conn.GetSetElements(set) // A set that is missing is written again.
		for _, e := range elements {
			r.inherited.add(set.Name, e.Key)
		}
	}
	return nil
}

// write replaces the table atomically, or deletes it if there are no elements.
func (r *setTable) write(elements setElements) error {
	conn, err := r.f.open()
	if err != nil {
		return err
	}
	conn.AddTable(r.table) // so that the deletion cannot fail
	conn.DelTable(r.table)
	if len(elements) > 0 {
		conn.AddTable(r.table)
		for _, set := range r.sets(r.table) {
			var list []nftables.SetElement
			for key := range elements[set.Name] {
				list = append(list, nftables.SetElement{Key: []byte(key)})
			}
			err = errors.Join(err, addSet(conn, set, list))
		}
		r.f.addChains(conn, r.table)
	}
	if err == nil {
		err = conn.Flush()
	}
	if err != nil {
		return fmt.Errorf("write nftables table inet %s, which needs the kernel modules %s: %w",
			r.table.Name, r.modules, err)
	}
	return nil
}
