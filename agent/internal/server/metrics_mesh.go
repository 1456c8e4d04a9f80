package server

import (
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb"
)

// Metrics about peers, etcd, certificates and global services.
var (
	metricRoundTrip = describe("peer_round_trip_seconds", "Probe round-trip time to a peer over the pod network.",
		"peer_cluster")
	metricLost = describe("peer_lost_ratio", "Fraction of recent probes lost to (out) or from (in) a peer.",
		"peer_cluster", "direction")
	metricLag = describe("peer_sync_lag_seconds", "Age in seconds of the latest update from the peer's etcd.",
		"peer_cluster")
	metricStores  = describe("store_connected", "1 if this node can reach the cluster's etcd.", "store_cluster")
	metricMembers = describe("store_members", "Local etcd members by state. Absent until the first check.", "state")
	metricSpace   = describe("store_quota_used_ratio",
		"Share of its quota that the local etcd uses. 1 while it rejects writes. Absent if unknown.")
	metricProxied = describe("store_proxied",
		"1 if this node watches the cluster's etcd through other nodes, and 0 if directly.", "store_cluster")
	metricCerts = describe("certificate_expiry_timestamp_seconds",
		"Certificate expiry as a Unix timestamp. Those of gateways and routes are named KIND/NAMESPACE/NAME[:ROLE].",
		"certificate")
	metricBackends = describe("service_backends",
		"Active backends of a global Service, by cluster. On Kubernetes, one node per cluster exports it.",
		"service", "backend_cluster")
)

// serviceCluster is a global service in one of the clusters that declare it.
type serviceCluster struct{ service, cluster string }

// countActiveBackends counts the backends of each global service that get new
// connections.
func countActiveBackends(txn statedb.ReadTxn, tables *table.Tables) map[serviceCluster]int {
	counts := map[serviceCluster]int{}
	for row := range tables.Services.All(txn) {
		if row.Object.Global {
			counts[serviceCluster{row.Object.Name.String(), row.Object.Cluster}] = 0
		}
	}
	if len(counts) == 0 {
		return nil
	}
	// A backend counts once, even with several ports or an address in each
	// family.
	type family struct {
		of serviceCluster
		is lb.Family
	}
	each := map[family]int{}
	var (
		service lb.Name
		name    string
		address netip.Addr
		seen    []string // clusters that have address
	)
	for t := range tables.Targets.Objects(txn) {
		if t.Port.Service != service { // targets are sorted by service, then address
			service, name = t.Port.Service, t.Port.Service.String()
			address = netip.Addr{}
		}
		if t.Address != address {
			address = t.Address
			seen = seen[:0]
		}
		of := serviceCluster{name, t.Cluster}
		if _, global := counts[of]; !global || t.Quarantined || slices.Contains(seen, t.Cluster) {
			continue
		}
		seen = append(seen, t.Cluster)
		f := family{of, t.Port.Family}
		each[f]++
		counts[of] = max(counts[of], each[f])
	}
	return counts
}

func (e emitter) mesh(s snapshot) {
	for _, p := range s.status.Peers {
		if p.Out.RTT > 0 {
			e.gauge(metricRoundTrip, p.Out.RTT/1000, p.Name)
		}
		if p.Out.Known {
			e.gauge(metricLost, p.Out.Loss/100, p.Name, "out")
		}
		if p.In.Known {
			e.gauge(metricLost, p.In.Loss/100, p.Name, "in")
		}
		if p.SyncLag >= 0 {
			e.gauge(metricLag, float64(p.SyncLag)/1000, p.Name)
		}
	}
	for _, store := range s.status.Stores {
		e.flag(metricStores, store.Connected, store.Cluster)
		if !store.Local {
			e.flag(metricProxied, len(store.Via) > 0, store.Cluster)
		}
		if store.Local && store.Space > 0 {
			e.gauge(metricSpace, store.Space)
		}
		if store.Local && store.Members > 0 {
			e.gauge(metricMembers, float64(store.Members-store.MembersAway), "answering")
			e.gauge(metricMembers, float64(store.MembersAway), "silent")
		}
	}
	for _, c := range s.Certs {
		if !c.NotAfter.IsZero() { // zero if unreadable, which is reported as a problem
			e.gauge(metricCerts, float64(c.NotAfter.Unix()), c.Name)
		}
	}
	for of, n := range s.backends {
		e.gauge(metricBackends, float64(n), of.service, of.cluster)
	}
}
