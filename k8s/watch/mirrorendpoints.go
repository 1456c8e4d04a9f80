package watch

import (
	"cmp"
	"slices"

	"github.com/cilium/statedb"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

// reasonSelectionLimited is the reason of the Event for a cluster selection that
// EndpointSlices cannot express.
const reasonSelectionLimited = "EndpointSlicesDiffer"

// nodeFacts is what a node contributes to its endpoints. It follows gossip and not
// this node's probes, because slices serve the whole cluster.
type nodeFacts struct {
	zone                          string
	down, drained, clusterDrained bool
}

// factsOf also takes a name without a node, for the cluster as a whole.
func factsOf(t *table.Tables, read statedb.ReadTxn, name identity.NodeName) nodeFacts {
	var reach identity.ReachState
	if row, _, ok := t.Reaches.Get(read, t.Reaches.ByKey(name.Cluster)); ok {
		reach = row.Object.State
	}
	f := nodeFacts{
		down:           reach == identity.Unreachable || t.QuarantinedByGossip(read, name),
		clusterDrained: t.Drained(read, name.Cluster),
	}
	if row, _, ok := t.Liveness.Get(read, t.Liveness.ByKey(name.String())); ok && row.Object.Draining {
		l := row.Object
		f.drained, f.down = true, l.Accused || l.State == identity.NodeLeft || l.ReportedDown(reach)
	}
	if row, _, ok := t.Nodes.Get(read, t.Nodes.ByKey(name.String())); ok {
		f.zone = row.Object.Locality.Zone
	}
	return f
}

// nodeUse lists the services whose slices were derived from a node's facts.
type nodeUse struct {
	facts    nodeFacts
	services map[lb.Name]struct{}
}

// use returns a node's facts, and reconciles the service again when they change.
func (m *mirror) use(read statedb.ReadTxn, service lb.Name, node identity.NodeName) nodeFacts {
	if m.nodes[node.Cluster] == nil {
		m.nodes[node.Cluster] = map[string]nodeUse{}
	}
	u, known := m.nodes[node.Cluster][node.Node]
	if !known {
		u = nodeUse{factsOf(m.tables, read, node), map[lb.Name]struct{}{}}
		m.nodes[node.Cluster][node.Node] = u
	}
	u.services[service] = struct{}{}
	return u.facts
}

func (m *mirror) onNode(read statedb.ReadTxn, node identity.NodeName, gone bool) error {
	if u, used := m.nodes[node.Cluster][node.Node]; used && (gone || u.facts != factsOf(m.tables, read, node)) {
		for service := range u.services {
			m.dirty[service] = struct{}{}
		}
		delete(m.nodes[node.Cluster], node.Node)
	}
	return nil
}

func (m *mirror) onCluster(read statedb.ReadTxn, cluster string) error {
	for node := range m.nodes[cluster] {
		_ = m.onNode(read, identity.NodeName{Cluster: cluster, Node: node}, false) // It cannot fail.
	}
	return nil
}

// desired returns a service's desired EndpointSlices.
//
// A slice that differs is restored within seconds, or within a minute while etcd is down, provided
// that the agent has reached the peer after its start.
func (m *mirror) desired(read statedb.ReadTxn, view lb.ServiceView, of mirrorOwner) map[string]*discoveryv1.EndpointSlice {
	local := view.Of(view.Self)
	if local == nil {
		return nil
	}
	endpoints, own, limit := m.remoteEndpoints(read, view, local)
	if exported, derived := local.DerivedOf(); derived {
		// No selection applies, as in the slices that Kubernetes writes for local pods.
		for _, b := range lb.ExportedBackends(local, m.tables.BackendsOf(read, exported)) {
			endpoints = append(endpoints, mirrorEndpoint{
				Backend: b, local: true, object: m.source.names.object(b.Node),
				zone: m.use(read, of.name, identity.NodeName{Cluster: b.Cluster, Node: b.Node}).zone,
			})
		}
	} else if len(endpoints) > 0 { // Names in clusterset.local include the cluster.
		m.ownNames[of.name] = withoutOwnNames(endpoints, own, m.ownNames[of.name])
		if limit != "" {
			m.source.Event(of.name, EventWarning, reasonSelectionLimited, limit+
				": send ingress traffic to the cluster IP instead (see docs/use/examples.md#other-ingress-controllers)")
		}
	}
	// kube-proxy ignores slices with the headless label, and only that one in all its versions.
	of.headless = local.Headless || (m.source.cfg.RouteByAddress && hasExternalClients(local))
	if len(endpoints) > 0 {
		of.appProtocols = appProtocolsOf(view)
	}
	want := mirrorSlices(of, endpoints)
	if m.source.cfg.Cilium {
		hideFromCilium(want)
	}
	m.keepUnsettled(read, view, want)
	m.setPlaceholder(read, view, of, want)
	return want
}

// hasExternalClients reports whether kube-proxy forwards connections from outside to a
// Service's endpoints. In a cluster that is routed by address it cannot reach remote ones,
// whose share the datapath has already taken.
func hasExternalClients(s *lb.Service) bool {
	return len(s.ExternalIPs) > 0 || slices.ContainsFunc(s.Ports, func(p lb.ServicePort) bool { return p.NodePort != 0 })
}

// remoteEndpoints also returns the local backends, and lb.SelectMirrored's limit.
func (m *mirror) remoteEndpoints(
	read statedb.ReadTxn, view lb.ServiceView, local *lb.Service,
) (endpoints []mirrorEndpoint, own []lb.Backend, limit string) {
	clusters := lb.MirroredClusters(view)
	if len(clusters) == 0 { // Few services are mirrored, and scanning backends is expensive.
		return nil, nil, ""
	}
	var backends []lb.MirrorBackend
	var zones []string
	for _, b := range m.tables.BackendsOf(read, local.Name) {
		usable := false
		if b.Cluster == view.Self {
			own, usable = append(own, b), view.Boundary.Admits(b.Cluster)
		} else if slices.Contains(clusters, b.Cluster) {
			b, usable = view.Of(b.Cluster).Mirrored(b)
		}
		if usable {
			f := m.use(read, local.Name, identity.NodeName{Cluster: b.Cluster, Node: b.Node})
			zones = append(zones, f.zone)
			backends = append(backends, lb.MirrorBackend{
				Backend: b, Down: f.down, NodeDrained: f.drained, ClusterDrained: f.clusterDrained,
			})
		}
	}
	var selected []bool
	if !local.Headless {
		selected, limit = lb.SelectMirrored(view, backends)
		if len(own) > 0 && !view.Boundary.Admits(view.Self) {
			limit = "local pods outside " + lb.AnnotationOnlyClusters + " stay ready in Kubernetes' own EndpointSlices"
		}
	}
	for i, b := range backends {
		if b.Cluster == view.Self {
			continue
		}
		e := mirrorEndpoint{Backend: b.Backend, zone: zones[i]}
		if local.Headless { // Its endpoints are members with names, not equals to choose from.
			e.down, e.published = b.Down || b.NodeDrained, publishesNotReady(view, b.Cluster)
		} else {
			e.down = b.Down || (!selected[i] && !b.Terminating)
		}
		endpoints = append(endpoints, e)
	}
	return endpoints, own, limit
}

// publishesNotReady reports whether a cluster's endpoints stay in DNS while they are down.
func publishesNotReady(view lb.ServiceView, cluster string) bool {
	local := view.Of(view.Self)
	remote := view.Of(cluster)
	return local.Headless && (local.PublishNotReady || (remote != nil && remote.PublishNotReady))
}

// appProtocolsOf returns the appProtocols by port name. A derived Service has none
// itself, and takes those of its ServiceImport.
func appProtocolsOf(view lb.ServiceView) map[string]string {
	protocols := map[string]string{}
	exports := map[string]lb.Export{}
	for _, p := range view.Of(view.Self).Ports {
		protocols[p.Name] = p.AppProtocol
	}
	for i := range view.Declared {
		if e, ok := view.Declared[i].Export(); ok {
			exports[view.Declared[i].Cluster] = e
		}
	}
	if len(exports) == 0 {
		return protocols
	}
	for _, p := range lb.MergeExports(exports).Ports {
		if len(content.IsLabelKey(p.AppProtocol)) == 0 { // The API server would reject the slice.
			protocols[p.Name] = cmp.Or(protocols[p.Name], p.AppProtocol)
		}
	}
	return protocols
}

// keepUnsettled puts the existing slices of clusters that have not synced in place of
// the desired ones, which may be older or incomplete. Only their conditions change,
// since a dead cluster never syncs with a restarted agent.
func (m *mirror) keepUnsettled(read statedb.ReadTxn, view lb.ServiceView, want map[string]*discoveryv1.EndpointSlice) {
	conditions := map[string]discoveryv1.EndpointConditions{}
	for key, s := range want {
		if !m.settled(s.Labels[LabelSourceCluster]) {
			for _, e := range s.Endpoints {
				conditions[e.Addresses[0]] = e.Conditions
			}
			delete(want, key)
		}
	}
	local := view.Of(view.Self)
	for key, has := range m.existing[local.Name] {
		s := &discoveryv1.EndpointSlice{TypeMeta: sliceType}
		if m.settled(has.cluster) || !local.SyncsSlices() || !view.Boundary.Admits(has.cluster) || s.Unmarshal(has.encoded) != nil {
			continue
		}
		s.ObjectMeta = metav1.ObjectMeta{
			Namespace: s.Namespace, Name: s.Name, Labels: s.Labels, OwnerReferences: s.OwnerReferences,
		}
		down := m.use(read, local.Name, identity.NodeName{Cluster: has.cluster}).down
		for i, e := range s.Endpoints {
			if c, known := conditions[e.Addresses[0]]; known && !fields.Value(e.Conditions.Terminating) {
				s.Endpoints[i].Conditions = c
			} else if down {
				s.Endpoints[i].Conditions.Ready = new(publishesNotReady(view, has.cluster))
				s.Endpoints[i].Conditions.Serving = new(false)
			}
		}
		want[key] = s
	}
}

// settled reports whether the tables have all endpoints of a cluster.
func (m *mirror) settled(cluster string) bool {
	return cluster == m.source.cfg.Cluster || m.cfg.Settled(cluster)
}
