package serviceapi

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb"
)

// selected returns the stored names that NAME or NAMESPACE/NAME may mean. Only a name without
// a namespace needs a scan, and that leaves out the backends.
func (s *API) selected(txn statedb.ReadTxn, only string) []lb.Name {
	wanted := lb.ParseName(only)
	wanted.Name = strings.TrimSuffix(wanted.Name, lb.ImportSuffix)
	if wanted.Namespace != "" {
		return []lb.Name{wanted, lb.DerivedName(wanted)}
	}

	names := map[lb.Name]bool{}
	for row := range s.Tables.Services.All(txn) {
		if row.Object.Name.Name == wanted.Name || row.Object.Annotations[lb.AnnotationImport] == wanted.Name {
			names[row.Object.Name] = true
		}
	}
	for row := range s.Tables.Frontends.All(txn) { // Those of host ports have no declaration.
		if name := row.Object.ServicePort.Service; name.Name == wanted.Name {
			names[name] = true
		}
	}
	return slices.Collect(maps.Keys(names))
}

func (s *API) declarationsOf(txn statedb.ReadTxn, name lb.Name) (rows []*table.Row[lb.Service]) {
	for _, declared := range s.Tables.ServicesNamed(txn, name) {
		rows = append(rows, table.NewRow(declared))
	}
	return rows
}

// rowsOf yields the rows of some Services, as a table's iterator does, but without revisions.
func rowsOf[R any](txn statedb.ReadTxn, names []lb.Name, of func(statedb.ReadTxn, lb.Name) []R) iter.Seq2[R, statedb.Revision] {
	return func(yield func(R, statedb.Revision) bool) {
		for _, name := range names {
			for _, row := range of(txn, name) {
				if !yield(row, 0) {
					return
				}
			}
		}
	}
}
