package watch

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"causeway/policy"
)

// SharedCondition, followed by a cluster name, is the condition type for a
// shared policy's status in that cluster.
const SharedCondition = "shared.causeway.io/"

// KeysCondition is the condition type for the keys of TLS inspection.
const KeysCondition = "KeysReady"

// Condition is a policy status condition. If Warn is set, it is also recorded as
// an Event.
type Condition struct {
	Type, Reason, Message string
	True, Warn            bool
}

type knownPolicy struct {
	of      corev1.ObjectReference
	version string
	status  policyStatus
}

type policyStatus struct {
	Conditions []metav1.Condition `json:"conditions"`
}

func referenceTo(o *unstructured.Unstructured) corev1.ObjectReference {
	return corev1.ObjectReference{
		APIVersion: o.GetAPIVersion(), Kind: o.GetKind(), Namespace: o.GetNamespace(),
		Name: o.GetName(), UID: o.GetUID(),
	}
}

// remember records a policy's object, or forgets it if o is nil. The status of a
// plugin's policy belongs to that plugin.
func (p *Policies) remember(ref policy.Ref, o *unstructured.Unstructured) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if o == nil || !ref.IsPolicy() || ref.OfPlugin() {
		delete(p.known, ref)
		return
	}
	known := knownPolicy{of: referenceTo(o), version: o.GetResourceVersion()}
	if status, ok := o.Object["status"].(map[string]any); ok {
		// An invalid status is overwritten.
		_ = runtime.DefaultUnstructuredConverter.FromUnstructured(status, &known.status)
	}
	p.known[ref] = known
}

// Tell sets status conditions on a local policy, preserving those of other
// controllers. A NetworkPolicy has no status, so it gets only the Events.
func (p *Policies) Tell(ctx context.Context, ref policy.Ref, conditions []Condition) error {
	p.mu.Lock()
	known, ok := p.known[ref]
	p.mu.Unlock()
	if !ok {
		return nil
	}
	all := slices.DeleteFunc(slices.Clone(known.status.Conditions), func(had metav1.Condition) bool {
		optional := strings.HasPrefix(had.Type, SharedCondition) || had.Type == KeysCondition
		return optional && !slices.ContainsFunc(conditions, func(c Condition) bool { return c.Type == had.Type })
	})
	changed := len(all) < len(known.status.Conditions)
	for _, c := range conditions {
		now := metav1.Condition{
			Type: p.s.cfg.ConditionType(ref, c.Type), Status: metav1.ConditionFalse, Reason: c.Reason,
			Message: c.Message,
		}
		if c.True {
			now.Status = metav1.ConditionTrue
		}
		changed = meta.SetStatusCondition(&all, now) || changed
		if c.Warn {
			p.warn(known.of, c.Reason, c.Message)
		}
	}
	if !changed || ref.Kind == policy.KindNetworkPolicy {
		return nil
	}
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": known.version}, "status": policyStatus{all},
	})
	if err == nil {
		_, err = p.kinds[ref.Kind].served().Namespace(ref.Namespace).
			Patch(ctx, ref.Name, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	}
	return err
}

// TellPod records a warning Event on a pod of this node.
func (p *Policies) TellPod(namespace, name, reason, message string) {
	p.s.mu.Lock()
	pod, ok := p.s.pods.known[types.NamespacedName{Namespace: namespace, Name: name}]
	p.s.mu.Unlock()
	if ok {
		p.warn(corev1.ObjectReference{
			APIVersion: "v1", Kind: "Pod", Namespace: namespace, Name: name, UID: pod.object.UID,
		}, reason, message)
	}
}

func (p *Policies) warn(of corev1.ObjectReference, reason, message string) {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	p.s.events.record(of, EventWarning, reason, message, time.Now())
}
