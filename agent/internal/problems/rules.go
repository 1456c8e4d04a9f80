package problems

import (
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
	t.RegisterSection(serviceRules, func(*api.Status) problem.List { return failOpenProblems(tables.DB.ReadTxn(), tables) })
	t.RegisterSection(serviceRules, scanning(tables, func(s *api.Status) problem.List {
		return ipFamilyProblems(tables.DB.ReadTxn(), tables, s.Cluster)
	}))
	t.RegisterSection(serviceRules, func(s *api.Status) problem.List { return listRefusals(s, refusals) })
	t.RegisterSection(degradations, degraded)
	t.RegisterSection(mismatches, scanning(tables, func(s *api.Status) problem.List { return serviceMismatches(s, tables) }))
}
