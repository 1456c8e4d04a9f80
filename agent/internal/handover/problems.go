package handover

import (
	"net/netip"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath/ciliummaps"
	"causeway/internal/problem"
	"causeway/lb/routing"
)

// UnreachablePeers describes the peers whose pod IPs are left to a Cilium that does not
// know them. An unreadable IP cache is no evidence of that.
func UnreachablePeers(t *table.Tables) (problems problem.List) {
	read := t.DB.ReadTxn()
	for peer := range t.Peers.Objects(read) {
		if len(peer.RealIPs.CIDRs) == 0 {
			continue
		}
		pods := func(yield func(netip.Addr) bool) {
			for row := range t.Addresses.Prefix(read, t.Addresses.ByKey(peer.Name+"/")) {
				a := &row.Object
				ip := row.Object.Prefix.Addr()
				if a.Prefix.IsSingleIP() && !a.Identity.Reserved() && routing.Contains(peer.RealIPs.CIDRs, ip) && !yield(ip) {
					return
				}
			}
		}
		if lacks, _ := ciliummaps.LacksPods(ciliummaps.Dir, pods); lacks {
			problems = append(problems, problem.New(problem.PodNetwork,
				"traffic to the pod IPs of %s is still left to Cilium, which knows none of them and treats "+
					"them as external", peer.Name).
				Fix("connect that cluster to the ClusterMesh, run \"clustermesh peers set-pod-ips %s alias\", "+
					"or finish the migration", peer.Name).
				About(problem.Cluster, peer.Name))
		}
	}
	return problems
}

// PortShortage reports recent connections that got no source port of their own; see
// bpf/lib/handover_ports.h.
type PortShortage struct {
	mu    sync.Mutex
	count uint64
	until time.Time
}

// Problems takes the datapath's count of such connections.
func (s *PortShortage) Problems(count uint64, now time.Time) problem.List {
	s.mu.Lock()
	defer s.mu.Unlock()
	if count > s.count {
		s.count, s.until = count, now.Add(5*time.Minute)
	}
	if now.After(s.until) {
		return nil
	}
	return problem.List{problem.New(problem.PodNetwork,
		"pods had no free source port to reserve for %d connections, which can break those that "+
			"Cilium translates", count).
		Fix("restart the clients that \"clustermesh migrate mesh\" lists, and finish the migration")}
}
