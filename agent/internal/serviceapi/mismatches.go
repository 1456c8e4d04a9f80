package serviceapi

import (
	"github.com/cilium/statedb"

	"causeway/agent/internal/mismatch"
	"causeway/lb"
	"causeway/observe/api"
)

// addMismatches sets the Services' mismatches.
func (s *API) addMismatches(txn statedb.ReadTxn, all []api.Service) {
	find := mismatch.Finder(s.Tables, txn, s.Node.Cluster, s.Peers)
	for i := range all {
		service := &all[i]
		own := lb.ServiceView{Declared: service.Declared}.Of(s.Node.Cluster)
		service.Mismatch = find(service.Name, service.Declared)
		if service.Mismatch != nil || own == nil || !own.Shared || s.Unexportable == nil {
			continue
		}
		if err := s.Unexportable(txn, service.Name); err != nil {
			service.Mismatch = &api.Mismatch{
				ID: api.MismatchNotExported, Message: "other clusters cannot use one of its backends: " + err.Error(),
			}
		}
	}
}

// addMistakes sets the mistakes in the Services' annotations.
func (s *API) addMistakes(txn statedb.ReadTxn, all []api.Service) {
	if s.MistakeFinder == nil {
		return
	}

	find := s.MistakeFinder(txn)
	for i := range all {
		all[i].Mistakes = find(all[i].Declared)
	}
}

// addImportProblems gives the Services the messages of [problem.Import].
func (s *API) addImportProblems(all []api.Service) {
	if s.ImportProblems == nil {
		return
	}

	messages := map[string]string{}
	for _, p := range s.ImportProblems() {
		messages[p.Subject.Name] = p.Message()
	}
	for i := range all {
		all[i].ImportProblem = messages[all[i].Name.String()]
	}
}
