package problems

import (
	"math"

	"github.com/cilium/statedb"

	"causeway/agent/internal/mismatch"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/observe/api"
)

// maxMismatches bounds the Services that status names.
const maxMismatches = 5

// failOpenProblems describes the services that fail open because all their backends
// would be quarantined.
func failOpenProblems(txn statedb.ReadTxn, tables *table.Tables) (problems problem.List) {
	out := map[lb.PortKey]int{}
	clusters := map[lb.PortKey]string{}
	for t := range tables.QuarantinedTargets(txn) {
		// The problem follows from a cluster's outage only if all backends are on its failed nodes.
		cluster := t.Cluster
		node, _, known := tables.Liveness.Get(txn, tables.Liveness.ByKey(t.Cluster+"/"+t.Node))
		if (known && node.Object.Draining) || (out[t.Port] > 0 && clusters[t.Port] != cluster) {
			cluster = ""
		}
		out[t.Port]++
		clusters[t.Port] = cluster
	}
	for port, n := range out {
		if countTargets(txn, tables, port, n+1) == n {
			problems = append(problems, problem.New(problem.FailOpen,
				"service %s: all %d backends are on unresponsive or drained nodes, so all of them stay in "+
					"service", port, n).
				Reaching(clusters[port]).
				About(problem.Service, port.Service))
		}
	}
	return problems.Sorted()
}

// countTargets counts a port's targets, up to limit.
func countTargets(txn statedb.ReadTxn, tables *table.Tables, port lb.PortKey, limit int) (n int) {
	for t := range tables.EachTargetOf(txn, port.Service) {
		if t.Port == port {
			n++
			if n == limit {
				break
			}
		}
	}
	return n
}

// ipFamilyProblems describes the local services' addresses that have no backend in
// their IP family, although the other family has some. Connections to them are
// refused while the service looks healthy. Other clusters report their own
// addresses.
func ipFamilyProblems(txn statedb.ReadTxn, tables *table.Tables, cluster string) (problems problem.List) {
	for f := range tables.Frontends.Objects(txn) {
		if f.Cluster != cluster || f.Outside || f.Redirect || countTargets(txn, tables, f.ServicePort, 1) > 0 {
			continue
		}
		other := f.ServicePort
		other.Family = lb.IPv4
		if f.ServicePort.Family == lb.IPv4 {
			other.Family = lb.IPv6
		}
		if n := countTargets(txn, tables, other, math.MaxInt); n > 0 {
			problems = append(problems, problem.New(problem.IPFamily,
				"service %s: connections to %s are refused because none of its %d backends has an %s "+
					"address", f.ServicePort.Service, f.FrontendKey, n, f.ServicePort.Family).
				About(problem.Service, f.ServicePort.Service))
		}
	}
	return problems.Sorted()
}

// serviceMismatches describes what makes the clients of single Services fail. It only
// degrades the node: one application must not fail an upgrade or a "status --wait".
func serviceMismatches(s *api.Status, t *table.Tables) (problems problem.List) {
	txn := t.DB.ReadTxn()
	find := mismatch.Finder(t, txn, s.Cluster, func() []api.Peer { return s.Peers })
	count := 0
	for row := range t.Services.Prefix(txn, t.Services.ByKey(s.Cluster+"/")) {
		name := row.Object.Name
		if !row.Object.Global {
			continue
		}
		m := find(name, t.ServicesNamed(txn, name))
		if m == nil || !m.Failing {
			continue
		}

		count++
		if count <= maxMismatches {
			problems = append(problems,
				problem.New(problem.Mismatch, "service %s: %s", name, m.Message).About(problem.Service, name))
		}
	}

	if more := count - maxMismatches; more > 0 {
		problems = append(problems,
			problem.New(problem.Mismatch, "%d more Services differ between clusters", more).Fix("see clustermesh top"))
	}
	return problems.Degrading()
}
