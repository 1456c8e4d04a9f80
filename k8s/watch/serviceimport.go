package watch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/cilium/statedb"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/l4"
	"causeway/k8s"
	"causeway/k8s/internal/fields"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

// annotationDerived on a ServiceImport names its derived Service.
const annotationDerived = "multicluster.kubernetes.io/derived-service"

// reconcile reconciles a multi-cluster service: its ServiceImport, its derived
// Service and its ServiceExport's status.
func (m *multicluster) reconcile(ctx context.Context, read statedb.ReadTxn, key lb.Name) (err error) {
	m.mu.Lock()
	export := m.exports[key]
	imported := m.imports[key]
	usable := m.namespaces[key.Namespace]
	local := m.services.local.names[key.Namespace]
	yields := m.yields
	m.mu.Unlock()
	name, exports := m.remoteExports(read, key)
	if imported != nil {
		name = imported.Name
	} else if export != nil {
		name = export.Name
	}
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if ctx.Err() == nil && m.failures.note(m.Source, key, name, err) {
			reportFailures(m.Source, m.cfg)
			m.mark(key) // for its conditions
		}
	}()
	if !usable {
		return nil // its objects are deleted with the namespace
	}
	if export != nil && export.DeletionTimestamp != nil {
		export = nil
	}
	if local && yields {
		return m.deriveOnly(ctx, key, exportState{}, nil, nil)
	} else if local {
		return m.withdrawLocal(ctx, key, export, imported)
	}
	var state exportState
	if export != nil {
		if state, err = m.evaluateExport(ctx, export); err != nil {
			return err
		}
		if state.valid() {
			exports[m.Source.cfg.Cluster] = state.export
		}
	}
	if imported != nil {
		for _, c := range imported.Status.Clusters {
			if _, known := exports[c.Cluster]; !known && c.Cluster != m.Source.cfg.Cluster &&
				!m.cfg.Settled(c.Cluster) {
				exports[c.Cluster] = lastKnown(imported) // it may still export; Changed fires once that is known
			}
		}
	}
	if yields {
		return m.deriveOnly(ctx, key, state, exports, imported)
	}
	if len(exports) == 0 {
		err = m.withdraw(ctx, key, imported)
	} else {
		state.merged = lb.MergeExports(exports)
		err = m.provide(ctx, lb.Name{Namespace: key.Namespace, Name: name}, state, imported)
	}
	state.problem = importProblem(m, key, err)
	if export == nil || (err != nil && state.problem == nil) {
		return err
	}
	return cmp.Or(err, m.writeExportStatus(ctx, export, state))
}

// importProblem returns what the conditions of a multi-cluster service report, given
// the outcome of its reconciliation. That is nil for an error that may be transient.
//
// A problem gives a ServiceExport's Ready condition the reason Failed, as does an invalid
// Service or an invalid annotation that has closed the import. A ServiceImport's has the
// reason IPFamilyNotSupported if the API server cannot allocate an IP in any of its families,
// and ImportFailed if a generated object cannot be written.
func importProblem(m *multicluster, key lb.Name, err error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch lasting := m.failures[key].err; {
	case err == nil:
		return m.activeMirror.sliceFailures()[key].err
	case lasting == nil && errors.Is(err, errNoFamily):
		return err
	default:
		return lasting
	}
}

// lastKnown reconstructs an export from a ServiceImport. It counts as the oldest
// export, so the import stays unchanged while an exporting cluster has not synced.
func lastKnown(i *v1beta1.ServiceImport) lb.Export {
	e := lb.Export{
		Headless: i.Spec.Type == v1beta1.Headless,
		SessionAffinity: servicerow.SessionAffinity(&corev1.ServiceSpec{
			SessionAffinity: i.Spec.SessionAffinity, SessionAffinityConfig: i.Spec.SessionAffinityConfig,
		}),
		InternalTrafficPolicy: string(fields.Value(i.Spec.InternalTrafficPolicy)),
		TrafficDistribution:   fields.Value(i.Spec.TrafficDistribution), Labels: i.Labels,
		Annotations: maps.Clone(i.Annotations),
	}
	delete(e.Annotations, annotationDerived)
	for _, f := range i.Spec.IPFamilies {
		e.Families = append(e.Families, string(f))
	}
	for _, p := range i.Spec.Ports {
		e.Ports = append(e.Ports, lb.ExportPort{
			Name: p.Name, Protocol: l4.Protocol(p.Protocol), Port: uint16(p.Port), AppProtocol: fields.Value(p.AppProtocol),
		})
	}
	return e
}

// remoteExports returns the service name and the remote clusters' exports for a
// derived Service.
func (m *multicluster) remoteExports(read statedb.ReadTxn, key lb.Name) (name string, exports map[string]lb.Export) {
	exports = map[string]lb.Export{}
	for _, s := range m.Source.cfg.Tables.ServicesNamed(read, key) {
		if e, ok := s.Export(); ok && s.Cluster != m.Source.cfg.Cluster {
			of, _ := s.DerivedOf()
			name = of.Name
			exports[s.Cluster] = e
		}
	}
	return name, exports
}

// withdraw deletes the objects of a service that no cluster exports. The
// ServiceImport goes last, because a retry finds the others through it.
func (m *multicluster) withdraw(ctx context.Context, key lb.Name, imported *v1beta1.ServiceImport) error {
	if imported == nil || imported.Annotations[annotationDerived] != key.Name {
		return nil // absent, or not ours
	}
	if err := m.writer.remove(ctx, "services", key); err != nil {
		return err
	}
	return m.writer.remove(ctx, v1beta1.ServiceImportPluralName, lb.Name{Namespace: key.Namespace, Name: imported.Name})
}

// provide creates or updates the local objects of an exported service.
func (m *multicluster) provide(
	ctx context.Context, name lb.Name, state exportState, imported *v1beta1.ServiceImport,
) error {
	if imported == nil { // Create the import first, as the derived Service's owner. Its IPs follow below.
		derived, err := m.getService(ctx, lb.DerivedName(name))
		if err != nil {
			return err
		}
		if imported, err = m.applyImport(ctx, name, "", serviceImport(name, state.merged, derived)); err != nil {
			return err
		}
	}
	derived, err := m.derive(ctx, name, state, imported.UID)
	// After other errors, the derived Service may still have its IPs.
	if want := serviceImport(name, state.merged, derived); (err == nil || errors.Is(err, errNoFamily)) &&
		!sameImport(imported, want) {
		written, failed := m.applyImport(ctx, name, "", want)
		imported = cmp.Or(written, imported)
		err = cmp.Or(failed, err)
	}
	problem := importProblem(m, lb.DerivedName(name), err)
	if err != nil && problem == nil {
		return err
	}
	status := importStatus(imported, state.merged, problem)
	has := imported.Status
	if sameConditions(has.Conditions, status.Conditions) && reflect.DeepEqual(has.Clusters, status.Clusters) &&
		has.EndpointSliceObjects == status.EndpointSliceObjects {
		return err
	}
	_, failed := m.applyImport(ctx, name, "status", newStatus(v1beta1.ServiceImportKindName, imported, status))
	return cmp.Or(err, failed)
}

// applyImport writes a ServiceImport or its status, and returns the result.
func (m *multicluster) applyImport(
	ctx context.Context, name lb.Name, part string, o any,
) (*v1beta1.ServiceImport, error) {
	written := &v1beta1.ServiceImport{}
	var err error
	if part == "status" {
		err = applyStatus(ctx, m.mcs, v1beta1.ServiceImportPluralName, name, o, written)
	} else {
		err = m.writer.apply(ctx, v1beta1.ServiceImportPluralName, name, o, written)
	}
	if err != nil {
		return nil, err
	}
	written.ManagedFields = nil
	m.mu.Lock()
	defer m.mu.Unlock()
	// An uncached import is new or was deleted, which the watch will report.
	if _, cached := m.imports[lb.DerivedName(name)]; cached {
		m.imports[lb.DerivedName(name)] = written
	}
	return written, nil
}

// newStatus returns a server-side apply body for an MCS-API object's status.
func newStatus(kind string, of metav1.Object, status any) any {
	return map[string]any{
		"apiVersion": v1beta1.GroupVersion.String(), "kind": kind, "status": status,
		"metadata": map[string]any{"namespace": of.GetNamespace(), "name": of.GetName(), "uid": of.GetUID()},
	}
}

// serviceImport returns the desired ServiceImport. derived is nil if that
// Service does not exist yet.
func serviceImport(name lb.Name, merged lb.Import, derived *corev1.Service) *v1beta1.ServiceImport {
	annotations := map[string]string{}
	maps.Copy(annotations, merged.Annotations)
	annotations[annotationDerived] = lb.DerivedName(name).Name
	o := &v1beta1.ServiceImport{
		APIVersion: v1beta1.GroupVersion.String(), Kind: v1beta1.ServiceImportKindName,
		Namespace: name.Namespace, Name: name.Name, Labels: merged.Labels, Annotations: annotations,
		Spec: v1beta1.ServiceImportSpec{
			Type: v1beta1.ClusterSetIP, Ports: []v1beta1.ServicePort{},
			SessionAffinity: corev1.ServiceAffinityNone,
			IPFamilies:      families(merged.Families),

			InternalTrafficPolicy: fields.Pointer(corev1.ServiceInternalTrafficPolicy(merged.InternalTrafficPolicy)),
			TrafficDistribution:   fields.Pointer(merged.TrafficDistribution),
		},
	}
	if merged.SessionAffinity != 0 {
		o.Spec.SessionAffinity, o.Spec.SessionAffinityConfig = affinity(merged.SessionAffinity)
	}
	for _, p := range merged.Ports {
		o.Spec.Ports = append(o.Spec.Ports, v1beta1.ServicePort{
			Name: p.Name, Protocol: corev1.Protocol(p.Protocol), Port: int32(p.Port),
			AppProtocol: fields.Pointer(p.AppProtocol),
		})
	}
	switch {
	case merged.Headless:
		o.Spec.Type = v1beta1.Headless
	case derived != nil:
		o.Spec.IPs = derived.Spec.ClusterIPs
		o.Spec.IPFamilies = derived.Spec.IPFamilies
	}
	return o
}

// sameImport reports whether has matches want, ignoring labels and annotations
// that others added.
func sameImport(has, want *v1beta1.ServiceImport) bool {
	return reflect.DeepEqual(has.Spec, want.Spec) && contains(has.Labels, want.Labels) &&
		contains(has.Annotations, want.Annotations) && lb.OnlyClusters(has.Annotations) == lb.OnlyClusters(want.Annotations)
}

func contains(has, want map[string]string) bool {
	for key, value := range want {
		if v, ok := has[key]; !ok || v != value {
			return false
		}
	}
	return true
}

func importStatus(imported *v1beta1.ServiceImport, merged lb.Import, err error) v1beta1.ServiceImportStatus {
	status := v1beta1.ServiceImportStatus{EndpointSliceObjects: v1beta1.EndpointSliceObjectsPresent}
	for _, c := range merged.Clusters {
		status.Clusters = append(status.Clusters, v1beta1.ClusterStatus{Cluster: c})
	}
	ready := metav1.Condition{
		Type: string(v1beta1.ServiceImportConditionReady), Status: metav1.ConditionTrue,
		Reason: string(v1beta1.ServiceImportReasonReady),
	}
	if err != nil {
		ready.Status, ready.Reason, ready.Message = metav1.ConditionFalse, reasonImportFailed, err.Error()
	}
	if errors.Is(err, errNoFamily) {
		ready.Reason = string(v1beta1.ServiceImportReasonIPFamilyNotSupported)
	}
	status.Conditions = conditions(imported.Status.Conditions, imported.Generation, ready)
	return status
}

// errNoFamily means that the cluster supports none of a multi-cluster service's
// IP families.
var errNoFamily = errors.New("the API server assigned no cluster IP in the service's IP families")

// derive creates or updates the derived Service, and returns it.
func (m *multicluster) derive(
	ctx context.Context, name lb.Name, state exportState, owner types.UID,
) (*corev1.Service, error) {
	key := lb.DerivedName(name)
	has, err := m.getService(ctx, key)
	if err != nil {
		return nil, err
	}
	if has != nil && (has.Spec.ClusterIP == corev1.ClusterIPNone) != state.merged.Headless { // immutable field
		if err := m.writer.remove(ctx, "services", key); err != nil {
			return nil, err
		}
		has = nil
	}
	first := families(state.merged.Families)
	if has != nil && len(has.Spec.IPFamilies) > 0 && slices.Contains(first, has.Spec.IPFamilies[0]) {
		first = has.Spec.IPFamilies[:1] // keep the primary family
	}
	if len(first) == 0 {
		first = []corev1.IPFamily{""} // the cluster's default
	}
	for _, family := range first {
		want := derivedService(name, state, owner, family)
		if has != nil && sameDerived(has, want) {
			return has, nil
		}
		written := &corev1.Service{}
		err = m.writer.apply(ctx, "services", key, want, written)
		if has != nil && isInvalidSpec(err) { // an immutable field changed
			if err = m.writer.remove(ctx, "services", key); err == nil {
				err = m.writer.apply(ctx, "services", key, want, written)
			}
		}
		if err == nil {
			m.cacheService(key, written)
			return written, nil
		}
		if !isInvalidSpec(err) {
			return nil, err
		}
	}
	return nil, fmt.Errorf("%w: %w", errNoFamily, err)
}

// isInvalidSpec reports whether the API server's own validation has rejected a spec.
// An admission policy's denial has the same reason, but names no field.
func isInvalidSpec(err error) bool {
	var rejection apierrors.APIStatus
	return apierrors.IsInvalid(err) && errors.As(err, &rejection) &&
		slices.ContainsFunc(fields.Value(rejection.Status().Details).Causes, func(c metav1.StatusCause) bool {
			return strings.HasPrefix(c.Field, "spec.")
		})
}

// derivedService returns the desired derived Service with the given primary IP
// family; "" selects the cluster's default.
func derivedService(name lb.Name, state exportState, owner types.UID, family corev1.IPFamily) *corev1.Service {
	key := lb.DerivedName(name)
	merged := state.merged
	o := &corev1.Service{
		APIVersion: "v1", Kind: "Service",
		Namespace: key.Namespace, Name: key.Name, Labels: map[string]string{v1beta1.LabelServiceName: name.Name},
		Annotations: map[string]string{
			lb.AnnotationImport: name.Name, lb.AnnotationGlobal: "true",
			lb.AnnotationShared: fmt.Sprint(state.valid()), lb.AnnotationSyncSlices: "true",
			annotationIstioExport: "~",
		},
		OwnerReferences: []metav1.OwnerReference{
			{
				APIVersion: v1beta1.GroupVersion.String(), Kind: v1beta1.ServiceImportKindName,
				Name: name.Name, UID: owner,
			},
		},
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeClusterIP, IPFamilyPolicy: fields.Pointer(corev1.IPFamilyPolicySingleStack),
		},
	}
	o.Annotations = lb.WithOnlyClusters(o.Annotations, lb.OnlyClusters(merged.Annotations))
	if state.valid() {
		o.Annotations[lb.AnnotationExport] = lb.EncodeExport(state.export)
	}
	for _, p := range merged.Ports {
		port := corev1.ServicePort{Name: p.Name, Protocol: corev1.Protocol(p.Protocol), Port: int32(p.Port)}
		port.TargetPort.IntVal = port.Port // required, but unused
		o.Spec.Ports = append(o.Spec.Ports, port)
	}
	if family != "" {
		o.Spec.IPFamilies = []corev1.IPFamily{family}
	}
	if len(merged.Families) > 1 {
		o.Spec.IPFamilyPolicy = fields.Pointer(corev1.IPFamilyPolicyPreferDualStack)
	}
	if merged.Headless {
		o.Spec.ClusterIP = corev1.ClusterIPNone
		o.Spec.PublishNotReadyAddresses = state.publishNotReady
		return o
	}
	o.Spec.InternalTrafficPolicy = fields.Pointer(corev1.ServiceInternalTrafficPolicy(cmp.Or(merged.InternalTrafficPolicy,
		string(corev1.ServiceInternalTrafficPolicyCluster))))
	o.Spec.SessionAffinity, o.Spec.SessionAffinityConfig = affinity(merged.SessionAffinity)
	return o
}

// sameDerived reports whether a derived Service, stripped by slimService,
// matches want.
func sameDerived(has, want *corev1.Service) bool {
	policy := func(s *corev1.Service) string {
		return string(fields.Value(s.Spec.IPFamilyPolicy)) + string(fields.Value(s.Spec.InternalTrafficPolicy))
	}
	ports := func(s *corev1.Service) (out []corev1.ServicePort) {
		for _, p := range s.Spec.Ports {
			out = append(out, corev1.ServicePort{Name: p.Name, Protocol: p.Protocol, Port: p.Port})
		}
		return out
	}
	return reflect.DeepEqual(servicerow.OurAnnotations(has.Annotations), servicerow.OurAnnotations(want.Annotations)) &&
		contains(has.Annotations, want.Annotations) &&
		contains(has.Labels, want.Labels) && reflect.DeepEqual(ports(has), ports(want)) &&
		(policy(has) == policy(want) || want.Spec.ClusterIP == corev1.ClusterIPNone) &&
		has.Spec.PublishNotReadyAddresses == want.Spec.PublishNotReadyAddresses &&
		servicerow.SessionAffinity(&has.Spec) == servicerow.SessionAffinity(&want.Spec)
}

func affinity(seconds uint32) (corev1.ServiceAffinity, *corev1.SessionAffinityConfig) {
	if seconds == 0 {
		return corev1.ServiceAffinityNone, nil
	}
	timeout := int32(seconds)
	return corev1.ServiceAffinityClientIP, &corev1.SessionAffinityConfig{
		ClientIP: &corev1.ClientIPConfig{TimeoutSeconds: &timeout},
	}
}

func families(of []string) (out []corev1.IPFamily) {
	for _, f := range of {
		out = append(out, corev1.IPFamily(f))
	}
	return out
}

// applyStatus writes an object's status by server-side apply, and decodes the result
// into written. It bypasses the controller, whose failure it may have to report.
func applyStatus(
	ctx context.Context, client rest.Interface, resource string, name lb.Name, o any, written runtime.Object,
) error {
	body, err := json.Marshal(o)
	if err != nil {
		return err
	}
	force := true
	request := client.Patch(types.ApplyPatchType).Namespace(name.Namespace).Resource(resource).Name(name.Name).
		SubResource("status")
	err = request.VersionedParams(&metav1.PatchOptions{FieldManager: k8s.ManagedBy, Force: &force}, metav1.ParameterCodec).
		Body(body).Do(ctx).Into(written)
	return describeError(err, resource, name)
}

// describeError adds the object's name to an API error. It returns errNotServed if
// the resource is not installed.
func describeError(err error, resource string, name lb.Name) error {
	switch {
	case err == nil:
		return nil
	case apierrors.HasStatusCause(err, metav1.CauseTypeUnexpectedServerResponse) && apierrors.IsNotFound(err):
		return errNotServed
	}
	return fmt.Errorf("%s %s: %w", resource, name, err)
}
