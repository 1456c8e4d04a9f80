package problems

import (
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/helmvalues"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// maxPendingTime is how long a row may stay pending before it is reported as a
// problem.
const maxPendingTime = 20 * time.Second

// countTables adds the tables' numbers of rows to a status, and describes the rows that
// are stuck or have failed.
func countTables(s *api.Status, t *table.Tables) problem.List {
	txn := t.DB.ReadTxn()
	into := map[string]api.Table{}
	s.Tables = into

	var problems problem.List
	problems = append(problems, countRows(txn, t.Nodes, into, false)...)
	problems = append(problems, countRows(txn, t.Tunnels, into, true)...)
	problems = append(problems, countRows(txn, t.Identities, into, false)...)
	problems = append(problems, countRows(txn, t.Addresses, into, true)...)
	problems = append(problems, countRows(txn, t.Endpoints, into, true)...)
	problems = append(problems, countRows(txn, t.Services, into, false)...)
	problems = append(problems, countRows(txn, t.Backends, into, false)...)
	problems = append(problems, countRows(txn, t.Frontends, into, true)...)
	problems = append(problems, countRows(txn, t.Targets, into, true)...)
	problems = append(problems, countRows(txn, t.Routes, into, false)...)
	problems = append(problems, countRows(txn, t.RoutedPorts, into, false)...)
	problems = append(problems, countRows(txn, t.Gateways, into, false)...)
	problems = append(problems, countRows(txn, t.GatewayListeners, into, false)...)
	problems = append(problems, countRows(txn, t.GatewayRoutes, into, false)...)
	problems = append(problems, countRows(txn, t.Liveness, into, false)...)
	problems = append(problems, countRows(txn, t.Reaches, into, false)...)
	problems = append(problems, countRows(txn, t.Peers, into, false)...)
	problems = append(problems, countRows(txn, t.Publications, into, true)...)
	return problems
}

// countRows counts one table's rows. Only a table with a target has pending or
// failed rows.
func countRows[T any](txn statedb.ReadTxn, rows table.Table[T], into map[string]api.Table, target bool) problem.List {
	count := api.Table{Rows: rows.NumObjects(txn)}
	into[rows.Name()] = count
	if !target {
		return nil
	}
	var first, stuck string
	var stuckSince time.Time
	for row := range rows.Unapplied(txn) {
		switch status := row.Status(); status.Kind {
		case table.Pending:
			count.Pending++
			if stuck == "" && time.Since(status.At) > maxPendingTime {
				stuck = rows.Key(row.Object)
				stuckSince = status.At
			}
		case table.Failed:
			count.Errors++
			if first == "" {
				first = rows.Key(row.Object) + ": " + status.Error
			}
		}
	}
	into[rows.Name()] = count
	var problems problem.List
	if stuck != "" {
		problems = append(problems, problem.New(problem.NotApplied,
			"%d of %d %s are waiting to be applied, %s for more than %s",
			count.Pending, count.Rows, rows.Name(), stuck, maxPendingTime).
			About(problem.Object, rows.Name()).
			Began(stuckSince))
	}
	if count.Errors == 0 {
		return problems
	}
	return append(problems, problem.New(problem.NotApplied,
		"%d of %d %s could not be applied, including %s",
		count.Errors, count.Rows, rows.Name(), first).
		About(problem.Object, rows.Name()))
}

// fullMaps describes the BPF maps that have no room for some rows.
func fullMaps(s *api.Status) (problems problem.List) {
	for _, m := range s.Maps {
		if m.Waiting == 0 {
			continue
		}

		p := problem.New(problem.MapFull,
			"the BPF map %s is full, so %d entries are not applied; its size is fixed", m.Name, m.Waiting)
		if m.Capacity > 0 {
			p = problem.New(problem.MapFull,
				"the BPF map %s is full at %d entries, so %d more are not applied", m.Name, m.Capacity, m.Waiting).
				Fix("raise maps.%s, or ", m.Name).
				WithUpgrade(helmvalues.Run("max-"+m.Name, "N"), "")
		}
		problems = append(problems, p.About(problem.Object, m.Name))
	}
	return problems
}

// listRefusals adds the rejected entries to a status, and reports their number.
func listRefusals(s *api.Status, refusals *table.Refusals) problem.List {
	entries := 0
	for _, r := range refusals.List() {
		s.Refusals = append(s.Refusals, api.Refusal{
			Cluster: r.Cluster, Key: r.Key, Reason: r.Reason, Count: r.Count, Last: r.Last,
		})
		if r.Key != table.RefusedApply { // a rejected apply changed nothing in the mesh
			entries++
		}
	}

	if entries == 0 {
		return nil
	}
	return problem.List{
		problem.New(problem.Rejected, "%d entries were rejected", entries).Fix("see clustermesh status --verbose"),
	}
}
