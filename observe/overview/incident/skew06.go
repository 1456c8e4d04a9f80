package incident

import (
	"slices"
	"strings"

	"causeway/internal/problem"
	"causeway/observe/api"
)

// withCausesOf06 returns a copy of the status of an agent of 0.6.0, with the facts about an
// outage of etcd that such an agent has only in its messages.
func withCausesOf06(from *api.Status) *api.Status {
	s := *from
	s.ProblemDetails = slices.Clone(s.ProblemDetails)
	s.Stores = slices.Clone(s.Stores)
	local := slices.IndexFunc(s.Stores, func(store api.Store) bool { return store.Local })
	ownEtcd := "etcd of cluster " + s.Cluster + ": "

	for i := range s.ProblemDetails {
		p := &s.ProblemDetails[i]
		starts := func(text string) bool { return strings.HasPrefix(p.Message, text) }
		switch {
		case p.ID == problem.Etcd && p.Cluster == s.Cluster && local >= 0:
			s.Stores[local].Outage = strings.TrimPrefix(p.Message, ownEtcd) // The findings come before it.
		case p.ID == problem.Etcd && (starts("etcd has no quorum") || starts("etcd is stopped")):
			p.Code = problem.CodeNoQuorum
		case p.ID == problem.Export && strings.Contains(p.Message, "etcd unavailable"),
			p.ID == problem.Peer && strings.Contains(p.Message, ": "+ownEtcd):
			p.Cause = problem.EtcdDown(s.Cluster)
		}
	}
	return &s
}
