package server

import (
	"fmt"
	"regexp"
	"sync"

	"github.com/cilium/statedb"

	"causeway/agent/internal/mismatch"
	"causeway/clustermesh/table"
	"causeway/lb"
	"causeway/observe/api"
)

// maxMismatches bounds the Services that status names.
const maxMismatches = 5

// mismatchFinder returns a function that finds the mismatch of a Service.
func mismatchFinder(r *Rooms, txn statedb.ReadTxn) func(lb.Name, []lb.Service) *api.Mismatch {
	t := r.Tables
	self := r.Node.Cluster
	peers := sync.OnceValue(func() []api.Peer { return r.Peers.List() })
	onlyRemote := sync.OnceValue(func() map[string][]lb.Service {
		byName := map[string][]lb.Service{}
		for s := range t.Services.Objects(txn) {
			if _, _, local := t.Services.Get(txn, t.Services.ByKey(self+"/"+s.Name.String())); !local && s.Shared {
				byName[s.Name.Name] = append(byName[s.Name.Name], s)
			}
		}
		return byName
	})
	return func(name lb.Name, declared []lb.Service) *api.Mismatch {
		return mismatch.Find(mismatch.Service{
			Self: self, Declared: declared, Targets: t.EachTargetOf(txn, name),
			Peers: peers, Namesakes: func() []lb.Service { return onlyRemote()[name.Name] },
		})
	}
}

// addMismatches sets the Services' mismatches.
func addMismatches(r *Rooms, txn statedb.ReadTxn, services []api.Service) {
	find := mismatchFinder(r, txn)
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
func addMistakes(r *Rooms, txn statedb.ReadTxn, services []api.Service) {
	if r.MistakeFinder == nil {
		return
	}
	find := r.MistakeFinder(txn)
	for i := range services {
		services[i].Mistakes = find(services[i].Declared)
	}
}

// addImportProblems gives the Services the messages of [api.ProblemImport].
func addImportProblems(r *Rooms, services []api.Service) {
	if r.ImportProblems == nil {
		return
	}
	problems := map[lb.Name]string{}
	for _, message := range r.ImportProblems() {
		if m := importSubject().FindStringSubmatch(message); m != nil && m[1] != "" {
			problems[lb.DerivedName(lb.ParseName(m[2]))] = message
		} else if m != nil {
			problems[lb.ParseName(m[2])] = message
		}
	}
	for i := range services {
		services[i].ImportProblem = problems[services[i].Name]
	}
}

var importSubject = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`Service(Import)? (\S+/\S+)`) })

// addServiceMistakes adds what makes the clients of single Services fail. It only
// degrades the node: one application must not fail an upgrade or a "status --wait".
func addServiceMistakes(r *Rooms, txn statedb.ReadTxn, out *api.Status) {
	services := r.Tables.Services
	find := mismatchFinder(r, txn)
	count := 0
	for row := range services.Prefix(txn, services.ByKey(r.Node.Cluster+"/")) {
		name := row.Object.Name
		if !row.Object.Global {
			continue
		}
		if m := find(name, r.Tables.ServicesNamed(txn, name)); m != nil && m.Failing {
			count++
			if count <= maxMismatches {
				out.AddDegraded(api.ProblemMismatch, fmt.Sprintf("service %s: %s", name, m.Message))
			}
		}
	}
	if more := count - maxMismatches; more > 0 {
		out.AddDegraded(api.ProblemMismatch, fmt.Sprintf("%d more Services differ between clusters: see clustermesh top", more))
	}
	if r.NotForwarded != nil {
		for _, message := range r.NotForwarded() {
			out.AddDegraded(api.ProblemExport, message)
		}
	}
	if r.Unresolved != nil {
		for _, message := range r.Unresolved() {
			out.AddDegraded(api.ProblemUnresolved, message)
		}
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
