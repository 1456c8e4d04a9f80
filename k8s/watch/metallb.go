package watch

import (
	"cmp"
	"slices"

	"github.com/cilium/statedb"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// MetalLB announces a Service only while its EndpointSlices have a ready endpoint, so
// it would withdraw a global Service just when that fails over. A placeholder slice
// stands for the remote backends. Mirroring those instead would make kube-proxy and
// ingress controllers connect to them, and omit ports that have an access control.

const annotationMetalLBPool = "metallb.io/ip-allocated-from-pool"

// metalLBPool returns the pool that MetalLB has recorded, also under its older name.
func metalLBPool(s *corev1.Service) string {
	return cmp.Or(s.Annotations[annotationMetalLBPool], s.Annotations["metallb.universe.tf/ip-allocated-from-pool"])
}

// needsPlaceholder reports whether MetalLB has assigned an address at which
// external clients can reach other clusters.
func needsPlaceholder(s *corev1.Service, row *lb.Service) bool {
	return row.Global && !row.ExternalLocal && s.Spec.Type == corev1.ServiceTypeLoadBalancer && metalLBPool(s) != ""
}

// setPlaceholder adds the placeholder to a service's desired slices, or removes it.
// It exists beside local endpoints too, so that a failover needs no write.
func (m *mirror) setPlaceholder(
	read statedb.ReadTxn, view lb.ServiceView, of mirrorOwner, want map[string]*discoveryv1.EndpointSlice,
) {
	local := view.Of(view.Self)
	name := mirrorName(of.name, lb.Backend{Cluster: "remote"})
	delete(want, name)
	if !of.placeholder || !local.Global || len(local.ClusterIPs) == 0 {
		return
	}
	cluster := m.fallbackCluster(read, view)
	if cluster == "" { // A restarted agent may not know the backends yet.
		cluster = m.existing[of.name][name].cluster
		if cluster == "" || m.settled(cluster) || m.use(read, of.name, identity.NodeName{Cluster: cluster}).down {
			return
		}
	}
	// Readers match ports by name or protocol, and some take no ports to mean all.
	// One that uses the endpoint anyway bypasses nothing at the cluster IP.
	const discard = 9
	for _, s := range mirrorSlices(mirrorOwner{name: of.name, uid: of.uid}, []mirrorEndpoint{{
		Cluster: cluster, Address: local.ClusterIPs[0],
		Ports: []lb.BackendPort{{Name: "causeway-remote", Protocol: l4.Protocol(corev1.ProtocolSCTP), Port: discard}}}}) {
		s.Name = name
		s.Labels[labelServiceProxy] = "causeway"
		want[name] = s
	}
}

// fallbackCluster returns a remote cluster that would get connections if there were
// no local backends, or "".
func (m *mirror) fallbackCluster(read statedb.ReadTxn, view lb.ServiceView) string {
	name := view.Of(view.Self).Name
	clusters := lb.SharingClusters(view)
	var backends []lb.MirrorBackend
	for _, b := range m.tables.BackendsOf(read, name) {
		if slices.Contains(clusters, b.Cluster) {
			f := m.use(read, name, identity.NodeName{Cluster: b.Cluster, Node: b.Node})
			b.Terminating = false // It still serves, and its connections need the route.
			backends = append(backends, lb.MirrorBackend{
				Backend: b, Down: f.down, NodeDrained: f.drained, ClusterDrained: f.clusterDrained,
			})
		}
	}
	selected, _ := lb.SelectMirrored(view, backends)
	if i := slices.Index(selected, true); i >= 0 {
		return backends[i].Cluster
	}
	return ""
}
