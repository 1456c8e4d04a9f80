package watch

import (
	"cmp"
	"context"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/l4"
	"causeway/k8s/internal/fields"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

// exportState is the result of evaluating a ServiceExport. The zero value means
// that the cluster has none.
type exportState struct {
	// reason and invalid are the condition reason and message if the Service
	// cannot be exported, and "" otherwise.
	reason  v1beta1.ServiceExportConditionReason
	invalid string
	// export is published to other clusters if it is valid.
	export lb.Export
	exists bool
	// publishNotReady is the Service's. Unlike export, it is not merged.
	publishNotReady bool
	// merged combines the exports of all clusters, if any.
	merged lb.Import
	// problem is why this cluster cannot provide the exported service.
	problem error
	// closed is the invalid annotation because of which the import has no backends.
	closed error
}

func (s *exportState) valid() bool { return s.exists && s.invalid == "" }

// evaluateExport evaluates a ServiceExport.
func (m *multicluster) evaluateExport(ctx context.Context, e *v1beta1.ServiceExport) (exportState, error) {
	service, err := m.getService(ctx, lb.Name{Namespace: e.Namespace, Name: e.Name})
	if err != nil {
		return exportState{}, err
	}
	return exportOf(e, service), nil
}

// exportOf evaluates a ServiceExport and its Service, which may be nil.
func exportOf(e *v1beta1.ServiceExport, service *corev1.Service) exportState {
	state := exportState{exists: true}
	switch {
	case service == nil:
		state.reason = v1beta1.ServiceExportReasonNoService
		state.invalid = "no Service with this name exists in this namespace"
		return state
	case service.Spec.Type == corev1.ServiceTypeExternalName:
		state.reason = v1beta1.ServiceExportReasonInvalidServiceType
		state.invalid = "the Service has type " +
			"ExternalName, which is a DNS alias without endpoints"
		return state
	}
	state.publishNotReady = service.Spec.PublishNotReadyAddresses
	state.export = lb.Export{
		Since: e.CreationTimestamp.Unix(), Headless: service.Spec.ClusterIP == corev1.ClusterIPNone,
		InternalTrafficPolicy: string(fields.Value(service.Spec.InternalTrafficPolicy)),
		TrafficDistribution:   fields.Value(service.Spec.TrafficDistribution),
		Labels:                e.Spec.ExportedLabels,
		SessionAffinity:       servicerow.SessionAffinity(&service.Spec),
	}
	state.export.Annotations, state.closed = exportedAnnotations(e, service)
	for _, f := range service.Spec.IPFamilies {
		state.export.Families = append(state.export.Families, string(f))
	}
	for _, p := range service.Spec.Ports {
		state.export.Ports = append(state.export.Ports, lb.ExportPort{
			Name: p.Name, Protocol: l4.Protocol(p.Protocol), Port: uint16(p.Port), AppProtocol: fields.Value(p.AppProtocol),
		})
	}
	balanced := slices.ContainsFunc(state.export.Ports, func(p lb.ExportPort) bool { return p.Protocol != lb.SCTP })
	if err := state.export.Check(); err != nil {
		state.reason, state.invalid = "Unsupported", err.Error()
	} else if !balanced && !state.export.Headless {
		state.reason = "Unsupported"
		state.invalid = "the Service has no TCP or UDP port, " +
			"and other protocols are not supported"
	}
	return state
}

// localExport returns the local ServiceExport behind a derived Service, or nil.
// Source.mu must be held. m may be nil.
func (m *multicluster) localExport(derived lb.Name) *v1beta1.ServiceExport {
	if m == nil {
		return nil
	}
	return m.exports[derived]
}

// writeExportStatus writes a ServiceExport's status.
func (m *multicluster) writeExportStatus(ctx context.Context, e *v1beta1.ServiceExport, state exportState) error {
	now := conditions(e.Status.Conditions, e.Generation, state.conditions()...)
	if sameConditions(e.Status.Conditions, now) {
		return nil
	}
	written := &v1beta1.ServiceExport{}
	status := newStatus(v1beta1.ServiceExportKindName, e, v1beta1.ServiceExportStatus{Conditions: now})
	if err := applyStatus(ctx, m.mcs, v1beta1.ServiceExportPluralName,
		lb.Name{Namespace: e.Namespace, Name: e.Name}, status, written); err != nil {
		if apierrors.IsNotFound(err) {
			return nil // deleted concurrently
		}
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.exports[derivedName(e)] == e {
		written.ManagedFields = nil
		m.exports[derivedName(e)] = written
	}
	return nil
}

// conditions returns the ServiceExport's conditions, without timestamps.
func (s *exportState) conditions() []metav1.Condition {
	condition := func(
		kind v1beta1.ServiceExportConditionType, status metav1.ConditionStatus,
		reason v1beta1.ServiceExportConditionReason, message string,
	) metav1.Condition {
		return metav1.Condition{Type: string(kind), Status: status, Reason: string(reason), Message: message}
	}
	if !s.valid() {
		return []metav1.Condition{
			condition(v1beta1.ServiceExportConditionValid, metav1.ConditionFalse, s.reason, s.invalid),
			condition(v1beta1.ServiceExportConditionReady, metav1.ConditionFalse, v1beta1.ServiceExportReasonFailed,
				"the Service cannot be exported"),
			condition(v1beta1.ServiceExportConditionConflict, metav1.ConditionFalse,
				v1beta1.ServiceExportReasonNoConflicts, ""),
		}
	}
	ready := condition(v1beta1.ServiceExportConditionReady, metav1.ConditionTrue,
		v1beta1.ServiceExportReasonExported, "")
	if problem := cmp.Or(s.closed, s.problem); problem != nil {
		ready = condition(v1beta1.ServiceExportConditionReady, metav1.ConditionFalse,
			v1beta1.ServiceExportReasonFailed, problem.Error())
	}
	conflict := condition(v1beta1.ServiceExportConditionConflict, metav1.ConditionFalse,
		v1beta1.ServiceExportReasonNoConflicts, "")
	if len(s.merged.Conflicts) > 0 {
		var reasons, messages []string
		for _, c := range s.merged.Conflicts {
			reasons = append(reasons, c.Reason)
			messages = append(messages, c.Message)
		}
		conflict = condition(v1beta1.ServiceExportConditionConflict, metav1.ConditionTrue,
			v1beta1.ServiceExportConditionReason(strings.Join(reasons, ",")), strings.Join(messages, "; "))
	}
	return []metav1.Condition{
		condition(v1beta1.ServiceExportConditionValid, metav1.ConditionTrue, v1beta1.ServiceExportReasonValid, ""),
		ready, conflict,
	}
}

// maxConditionMessage limits a message to a readable length, in bytes. The API
// server allows 32768 characters.
const maxConditionMessage = 4096

// conditions completes now for an object's generation. Conditions with an
// unchanged status keep their transition time from before.
func conditions(before []metav1.Condition, generation int64, now ...metav1.Condition) []metav1.Condition {
	for i := range now {
		c := &now[i]
		if len(c.Message) > maxConditionMessage {
			c.Message = strings.ToValidUTF8(c.Message[:maxConditionMessage], "") + "…"
		}
		c.ObservedGeneration, c.LastTransitionTime = generation, metav1.Now()
		if old := meta.FindStatusCondition(before, c.Type); old != nil && old.Status == c.Status {
			c.LastTransitionTime = old.LastTransitionTime
		}
	}
	return now
}

// sameConditions reports whether has contains all of want. Other condition
// types belong to other controllers.
func sameConditions(has, want []metav1.Condition) bool {
	return !slices.ContainsFunc(want, func(c metav1.Condition) bool {
		old := meta.FindStatusCondition(has, c.Type)
		return old == nil || *old != c
	})
}
