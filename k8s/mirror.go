package k8s

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// LabelSourceCluster is the label that names the source cluster of an
// EndpointSlice.
const LabelSourceCluster = v1beta1.LabelSourceCluster

// ExportedBy is the endpointslice.kubernetes.io/managed-by label value on
// EndpointSlices that Causeway writes for the local endpoints of exported
// Services. They are read like those of any other controller.
const ExportedBy = "export." + ManagedBy

const (
	// mirrorResyncInterval is the interval between full resyncs with the API
	// server, which repair external changes.
	mirrorResyncInterval = 5 * time.Minute
	// Bounds of the exponential backoff after a failed write.
	mirrorRetry    = 200 * time.Millisecond
	mirrorRetryMax = 30 * time.Second
)

// MirrorConfig provides the agent state that Mirror and Multicluster need.
type MirrorConfig struct {
	View func(statedb.ReadTxn, lb.Name) lb.ServiceView
	// Settled reports whether another cluster is fully synced or is not a peer.
	// Until then, its mirrored objects are left unchanged.
	Settled func(cluster string) bool
	// Changed is signaled when the result of Settled may have changed.
	Changed <-chan struct{}
}

// Mirror writes the remote endpoints of this cluster's global services as
// EndpointSlices, for the clusters selected by lb.MirroredClusters, until ctx is
// done. It runs on one agent per cluster and leaves other controllers'
// EndpointSlices alone.
//
// Agents do not treat mirrored slices as backends. Mirror also writes slices for
// the local endpoints of multi-cluster services, and those are backends.
func (s *Source) Mirror(ctx context.Context, cfg MirrorConfig) error {
	t := s.cfg.Tables
	m := &mirror{Source: s, cfg: cfg, dirty: map[lb.Name]struct{}{}, ownNames: map[lb.Name]map[string]bool{}}
	quarantined := map[identity.NodeName]bool{}
	markAll := func(read statedb.ReadTxn) error {
		m.markAll(read)
		return nil
	}
	follow := table.NewFollow(t, append(table.OnTrustedLabels(t, markAll),
		table.When(func() <-chan struct{} { return cfg.Changed }, markAll),
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			m.dirty[s.Name] = struct{}{}
			return nil
		}),
		table.Each(t.Backends, func(_ statedb.ReadTxn, b lb.Backend, _ bool) error {
			m.dirty[b.Service] = struct{}{}
			if b.Cluster == s.cfg.Cluster {
				m.dirty[lb.DerivedName(b.Service)] = struct{}{}
			}
			return nil
		}),
		table.Each(t.Targets, func(_ statedb.ReadTxn, target lb.Target, _ bool) error { // targets reflect node liveness
			m.dirty[target.Port.Service] = struct{}{}
			return nil
		}),
		table.Each(t.Liveness, func(read statedb.ReadTxn, l identity.Liveness, gone bool) error {
			// The targets do not follow gossip where this node's own probes override it.
			name, down := l.NodeName(), !gone && l.QuarantinedByGossip()
			if down == quarantined[name] {
				return nil
			}
			if quarantined[name] = down; !down {
				delete(quarantined, name)
			}
			for _, target := range t.TargetsAt(read, name) {
				m.dirty[target.Object.Port.Service] = struct{}{}
			}
			return nil
		}),
	)...)
	compare, retry := time.Now().Add(mirrorResyncInterval), backoff{}
	return follow.Run(ctx, func(read statedb.ReadTxn) (again time.Time, err error) {
		if now := time.Now(); !now.Before(compare) {
			m.existing, compare = nil, now.Add(mirrorResyncInterval)
		}
		if err := m.step(ctx, read); err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("failed to mirror some endpoints of other clusters; will retry", "error", err)
			return retry.next(), nil
		}
		retry = backoff{}
		return compare, nil
	})
}

// backoff is the exponential delay between write attempts.
type backoff struct{ delay time.Duration }

// next returns when to try again.
func (b *backoff) next() time.Time {
	b.delay = min(max(2*b.delay, mirrorRetry), mirrorRetryMax)
	return time.Now().Add(b.delay)
}

// mirror holds the state of Mirror.
type mirror struct {
	*Source
	cfg MirrorConfig
	// existing holds the existing EndpointSlices by service and name. It is nil
	// until they are listed.
	existing map[lb.Name]map[string]mirrored
	dirty    map[lb.Name]struct{}
	// ownNames holds the hostnames that both the local and a remote cluster use.
	ownNames map[lb.Name]map[string]bool
}

// mirrored summarizes an existing EndpointSlice.
type mirrored struct {
	cluster string
	hash    uint64 // see hashOf
}

// step reconciles the dirty services' EndpointSlices. Services that fail stay
// dirty.
func (m *mirror) step(ctx context.Context, read statedb.ReadTxn) error {
	if m.existing == nil {
		if err := m.list(ctx); err != nil {
			return err
		}
		m.markAll(read)
	}
	var errs []error
	for name := range m.dirty {
		if err := m.reconcile(ctx, read, name); err != nil {
			errs = append(errs, err)
			if apierrors.ReasonForError(err) == metav1.StatusReasonUnknown {
				break // the API server is unreachable
			}
			continue
		}
		delete(m.dirty, name)
	}
	return errors.Join(errs...)
}

// markAll marks every service dirty, including deleted ones.
func (m *mirror) markAll(read statedb.ReadTxn) {
	for row := range m.Source.cfg.Tables.Services.All(read) {
		m.dirty[row.Object.Name] = struct{}{}
	}
	for name := range m.existing {
		m.dirty[name] = struct{}{}
	}
}

// list loads the existing EndpointSlices from the API server.
func (m *mirror) list(ctx context.Context) error {
	have := map[lb.Name]map[string]mirrored{}
	options := metav1.ListOptions{
		LabelSelector: fmt.Sprintf("%s in (%s,%s)", discoveryv1.LabelManagedBy, ManagedBy, ExportedBy), Limit: 500,
	}
	for {
		var page discoveryv1.EndpointSliceList
		if err := m.slices.Get().Resource("endpointslices").VersionedParams(&options, metav1.ParameterCodec).
			Do(ctx).Into(&page); err != nil {
			return err
		}
		for i := range page.Items {
			m.note(have, &page.Items[i])
		}
		if options.Continue = page.Continue; options.Continue == "" {
			m.existing = have
			return nil
		}
	}
}

func (m *mirror) note(have map[lb.Name]map[string]mirrored, s *discoveryv1.EndpointSlice) {
	name := lb.Name{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]}
	if have[name] == nil {
		have[name] = map[string]mirrored{}
	}
	have[name][s.Name] = mirrored{s.Labels[LabelSourceCluster], hashOf(s)}
}

// reconcile reconciles a service's EndpointSlices, writing only those that differ.
func (m *mirror) reconcile(ctx context.Context, read statedb.ReadTxn, name lb.Name) error {
	m.mu.Lock()
	owner, known := m.services.known[name]
	m.mu.Unlock()
	want := map[string]*discoveryv1.EndpointSlice{}
	if known {
		want = m.desired(read, name, owner)
	}
	for _, key := range slices.Sorted(maps.Keys(want)) {
		if m.existing[name][key].hash == hashOf(want[key]) {
			continue
		}
		written, err := m.apply(ctx, want[key])
		if err != nil {
			return fmt.Errorf("EndpointSlice %s/%s: %w", name.Namespace, key, err)
		}
		m.note(m.existing, written)
	}
	for _, key := range slices.Sorted(maps.Keys(m.existing[name])) {
		from := m.existing[name][key].cluster
		if want[key] != nil || known && !m.settled(from) && m.cfg.View(read, name).Boundary.Admits(from) {
			continue
		}
		err := m.slices.Delete().Namespace(name.Namespace).Resource("endpointslices").Name(key).Do(ctx).Error()
		if err != nil && !apierrors.IsNotFound(err) {
			return fmt.Errorf("EndpointSlice %s/%s: %w", name.Namespace, key, err)
		}
		delete(m.existing[name], key)
	}
	if len(m.existing[name]) == 0 {
		delete(m.existing, name)
		delete(m.ownNames, name)
	}
	return nil
}

// settled reports whether the tables have all endpoints of a cluster.
func (m *mirror) settled(cluster string) bool {
	return cluster == m.Source.cfg.Cluster || m.cfg.Settled(cluster)
}

// desired returns a service's desired EndpointSlices.
func (m *mirror) desired(read statedb.ReadTxn, name lb.Name, owner types.UID) map[string]*discoveryv1.EndpointSlice {
	view, t := m.cfg.View(read, name), m.Source.cfg.Tables
	clusters := lb.MirroredClusters(view)
	var endpoints []mirrorEndpoint
	var own []lb.Backend
	if len(clusters) > 0 { // Few services are mirrored, and scanning backends is expensive.
		for _, b := range t.BackendsOf(read, name) {
			if b.Cluster == view.Self {
				own = append(own, b)
			} else if slices.Contains(clusters, b.Cluster) && m.cfg.Settled(b.Cluster) {
				down := t.QuarantinedByGossip(read, identity.NodeName{Cluster: b.Cluster, Node: b.Node})
				if b, ok := view.Of(b.Cluster).Mirrored(b); ok {
					endpoints = append(endpoints, mirrorEndpoint{Backend: b, down: down})
				}
			}
		}
	}
	imported := ""
	if derived := view.Of(m.Source.cfg.Cluster); derived != nil {
		if of, ok := derived.DerivedOf(); ok {
			imported = of.Name
			for _, b := range lb.ExportedBackends(derived, t.BackendsOf(read, of)) {
				endpoints = append(endpoints, mirrorEndpoint{
					Backend: b, local: true, object: m.Source.names.object(b.Node),
				})
			}
		}
	}
	if imported == "" && len(endpoints) > 0 { // Names in clusterset.local include the cluster.
		m.ownNames[name] = withoutOwnNames(endpoints, own, m.ownNames[name])
	}
	want := mirrorSlices(name, owner, imported, endpoints)
	if m.Source.cfg.Cilium {
		hideFromCilium(want)
	}
	return want
}

// apply creates or updates an EndpointSlice by server-side apply, and returns
// the result.
func (m *mirror) apply(ctx context.Context, s *discoveryv1.EndpointSlice) (*discoveryv1.EndpointSlice, error) {
	var body bytes.Buffer
	if err := json.NewEncoder(&body).Encode(s); err != nil {
		return nil, err
	}
	var written discoveryv1.EndpointSlice
	force := true
	err := m.slices.Patch(types.ApplyPatchType).Namespace(s.Namespace).Resource("endpointslices").Name(s.Name).
		VersionedParams(&metav1.PatchOptions{FieldManager: ManagedBy, Force: &force}, metav1.ParameterCodec).
		Body(body.Bytes()).Do(ctx).Into(&written)
	return &written, err
}

// mirrorEndpoint is a backend to mirror.
type mirrorEndpoint struct {
	lb.Backend
	down  bool // its node is down
	local bool // it is in the local cluster
	// object is a local backend's Node name in Kubernetes, if that differs from
	// Node.
	object string
}

// mirrorSlices returns a service's mirrored EndpointSlices by name. There is one
// per stored slice, family and set of ports, so each has at most 100 endpoints, and
// an endpoint never moves when others change. The Service owns them, so they are
// deleted with it. For a derived Service, imported names the multi-cluster service.
func mirrorSlices(
	service lb.Name, owner types.UID, imported string, endpoints []mirrorEndpoint,
) map[string]*discoveryv1.EndpointSlice {
	out := map[string]*discoveryv1.EndpointSlice{}
	slices.SortFunc(endpoints, func(a, b mirrorEndpoint) int { return a.Address.Compare(b.Address) })
	for _, e := range endpoints {
		name := mirrorName(service, e.Backend)
		s := out[name]
		if s == nil {
			s = &discoveryv1.EndpointSlice{
				TypeMeta: metav1.TypeMeta{APIVersion: discoveryv1.SchemeGroupVersion.String(), Kind: "EndpointSlice"},
				ObjectMeta: metav1.ObjectMeta{
					Namespace: service.Namespace, Name: name,
					Labels: map[string]string{
						discoveryv1.LabelServiceName: service.Name, discoveryv1.LabelManagedBy: ManagedBy,
						LabelSourceCluster: e.Cluster,
					},
					OwnerReferences: []metav1.OwnerReference{
						{APIVersion: "v1", Kind: "Service", Name: service.Name, UID: owner},
					},
				},
				AddressType: addressType(e.Address),
				Ports:       mirrorPorts(e.Ports),
			}
			if imported != "" {
				s.Labels[v1beta1.LabelServiceName] = imported
			}
			if e.local {
				s.Labels[discoveryv1.LabelManagedBy] = ExportedBy
			}
			out[name] = s
		}
		ready, serving, terminating := !e.down && !e.Terminating, !e.down, e.Terminating
		endpoint := discoveryv1.Endpoint{
			Addresses:  []string{e.Address.String()},
			Conditions: discoveryv1.EndpointConditions{Ready: &ready, Serving: &serving, Terminating: &terminating},
		}
		if imported != "" {
			e.Hostname = importedName(e.Backend)
		}
		if e.Hostname != "" {
			endpoint.Hostname = &e.Hostname
		}
		if e.local { // a remote node's name could be mistaken for a local one
			endpoint.NodeName, endpoint.TargetRef = pointer(cmp.Or(e.object, e.Node)), podReference(e.Endpoint)
		}
		s.Endpoints = append(s.Endpoints, endpoint)
	}
	return out
}

// podReference returns a reference to the pod "namespace/name", or nil if
// endpoint has another form.
func podReference(endpoint string) *corev1.ObjectReference {
	namespace, name, found := strings.Cut(endpoint, "/")
	if !found {
		return nil
	}
	return &corev1.ObjectReference{Kind: "Pod", Namespace: namespace, Name: name}
}

// pointer returns &v, or nil for the zero value.
func pointer[T comparable](v T) *T {
	var nothing T
	if v == nothing {
		return nil
	}
	return &v
}

func addressType(a netip.Addr) discoveryv1.AddressType {
	if a.Is4() {
		return discoveryv1.AddressTypeIPv4
	}
	return discoveryv1.AddressTypeIPv6
}

func mirrorPorts(ports []lb.BackendPort) []discoveryv1.EndpointPort {
	out := []discoveryv1.EndpointPort{}
	for _, p := range sortedPorts(ports) {
		name, number, protocol := p.Name, int32(p.Port), corev1.Protocol(p.Protocol)
		out = append(out, discoveryv1.EndpointPort{Name: &name, Port: &number, Protocol: &protocol})
	}
	return out
}

func sortedPorts(ports []lb.BackendPort) []lb.BackendPort {
	return slices.SortedFunc(slices.Values(ports), func(a, b lb.BackendPort) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Port, b.Port))
	})
}

// mirrorName returns the name of the EndpointSlice that holds b.
func mirrorName(service lb.Name, b lb.Backend) string {
	hash := fnv.New64a()
	fmt.Fprintf(hash, "%s\x00%s\x00%v", b.Slice, addressType(b.Address), sortedPorts(b.Ports))
	return fmt.Sprintf("%s-%s-%016x", service.Name, b.Cluster, hash.Sum64())
}

// hashOf hashes the fields that mirrorSlices sets. The API server's defaulting
// does not change the result.
func hashOf(s *discoveryv1.EndpointSlice) uint64 {
	hash := fnv.New64a()
	put := func(format string, args ...any) { fmt.Fprintf(hash, format+"\x00", args...) }
	put("%s %s %s %s",
		s.AddressType, s.Labels[LabelSourceCluster], s.Labels[v1beta1.LabelServiceName], s.Labels[labelServiceProxy])
	for _, o := range s.OwnerReferences {
		put("%s", o.UID)
	}
	for _, p := range s.Ports {
		put("%s %s %d", value(p.Name), value(p.Protocol), value(p.Port))
	}
	for _, e := range s.Endpoints {
		c := e.Conditions
		put("%s %s %t %t %t %s %s",
			strings.Join(e.Addresses, ","), value(e.Hostname), value(c.Ready), value(c.Serving),
			value(c.Terminating), value(e.NodeName), value(e.TargetRef).Name)
	}
	return hash.Sum64()
}

// value returns *p, or the zero value if p is nil.
func value[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}
