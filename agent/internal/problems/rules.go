package problems

import (
	"slices"

	"causeway/agent/internal/outages"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// RegisterRules adds the rules of this package.
func (t *Table) RegisterRules(tables *table.Tables, refusals *table.Refusals) {
	t.RegisterAt(versions, func() problem.List { return unsupportedNodes(tables.DB.ReadTxn(), tables) })
	t.RegisterSection(paths, func(s *api.Status) problem.List { return outages.Problems(s.Unreachable) })
	t.RegisterSection(peers, transitProblems)
	t.RegisterSection(peers, peerProblems)
	t.RegisterSection(bpfMaps, fullMaps)
	t.RegisterSection(rows, func(s *api.Status) problem.List { return countTables(s, tables) })
	t.RegisterSection(serviceRules, func(s *api.Status) problem.List {
		txn := tables.DB.ReadTxn()
		return slices.Concat(
			failOpenProblems(txn, tables), ipFamilyProblems(txn, tables, s.Cluster), listRefusals(s, refusals))
	})
	t.RegisterSection(degradations, degraded)
	t.RegisterSection(mismatches, func(s *api.Status) problem.List { return serviceMismatches(s, tables) })
}
