package server

import (
	"github.com/cilium/statedb"

	"causeway/agent/internal/mismatch"
	"causeway/clustermesh/table"
	"causeway/lb"
	"causeway/observe/api"
)

// addMismatches sets the Services' mismatches.
func addMismatches(r *Sources, txn statedb.ReadTxn, services []api.Service) {
	find := mismatch.Finder(r.Tables, txn, r.Node.Cluster, func() []api.Peer { return r.Peers.List() })
	for i := range services {
		s := &services[i]
		own := lb.ServiceView{Declared: s.Declared}.Of(r.Node.Cluster)
		s.Mismatch = find(s.Name, s.Declared)
		if s.Mismatch != nil || own == nil || !own.Shared || r.Unexportable == nil {
			continue
		}
		if err := r.Unexportable(txn, s.Name); err != nil {
			s.Mismatch = &api.Mismatch{
				ID: api.MismatchNotExported, Message: "other clusters cannot use one of its backends: " + err.Error(),
			}
		}
	}
}

// addMistakes sets the mistakes in the Services' annotations.
func addMistakes(r *Sources, txn statedb.ReadTxn, services []api.Service) {
	if r.MistakeFinder == nil {
		return
	}
	find := r.MistakeFinder(txn)
	for i := range services {
		services[i].Mistakes = find(services[i].Declared)
	}
}

// addImportProblems gives the Services the messages of [problem.Import].
func addImportProblems(r *Sources, services []api.Service) {
	if r.ImportProblems == nil {
		return
	}

	messages := map[string]string{}
	for _, p := range r.ImportProblems() {
		messages[p.Subject.Name] = p.Message()
	}
	for i := range services {
		services[i].ImportProblem = messages[services[i].Name.String()]
	}
}

// showImports gives multi-cluster services their own names in all problems.
func showImports(t *table.Tables, txn statedb.ReadTxn, out *api.Status) {
	for _, messages := range [][]string{out.Problems, out.Degraded} {
		for i := range messages {
			messages[i] = table.ShowImports(t, txn, messages[i])
		}
	}
	for i, p := range out.ProblemDetails {
		out.ProblemDetails[i].Message = table.ShowImports(t, txn, p.Message)
	}
}
