package problems

import (
	"slices"

	"causeway/internal/problem"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/observe/api"
)

// OfEtcdMembers returns the problems in the controller's report on the local etcd. The
// report knows why a member is missing, so it replaces this agent's view in the status.
func OfEtcdMembers(s *api.Status, report plan.Report) (problems problem.List) {
	i := slices.IndexFunc(s.Stores, func(store api.Store) bool { return store.Local })
	local := &s.Stores[i] // The place Stores comes earlier, and always adds it.

	// An etcd that responds shows that a report of no quorum is outdated.
	if report.NoQuorum != "" && !local.Connected {
		problems = append(problems, problem.New(problem.Etcd, "%s", report.NoQuorum).
			WithCode(problem.CodeNoQuorum).
			Because(problem.EtcdDown(s.Cluster)))
	}

	reported := problem.Reported(problem.Etcd, report.Problems...)
	if report.LacksCA && len(reported) > 0 {
		reported[0].Code = problem.CodeCAMissing
	}
	problems = append(problems, reported...)

	for _, change := range report.Changes {
		problems = append(problems, etcdMemberProblem(s.Cluster, change))
		local.Degraded = ""
	}
	return problems
}

func etcdMemberProblem(cluster, state string) problem.Problem {
	return problem.New(problem.EtcdMember, "etcd of cluster %s: %s", cluster, state).
		About(problem.Cluster, cluster).
		Degrading()
}
