package objects

import (
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/lb/routing"
)

// The types of the conditions that have a global Service's state.
const (
	ConditionAvailable = "causeway.io/Available"
	ConditionDegraded  = "causeway.io/Degraded"
)

// StateConditions lists them.
var StateConditions = []string{ConditionAvailable, ConditionDegraded}

// ServiceState replaces the StateConditions of a cached Service, unless it has these already.
// Like [Writer.Status], it drops the write if the Service has changed.
func (w *Writer) ServiceState(s *corev1.Service, conditions []metav1.Condition) {
	id := IDOf(s)
	changes := conditionChanges(s, conditions)
	if len(changes) == 0 {
		w.states.cancel(id)
		return
	}

	// This merges by type, and so leaves the rest of the status to its owners.
	patch := map[string]any{
		"metadata": map[string]string{"resourceVersion": s.ResourceVersion},
		"status":   map[string]any{"conditions": changes},
	}
	w.states.put(id, func(ctx context.Context) error {
		request := w.c.core().Patch(types.StrategicMergePatchType).Namespace(id.Namespace).Resource("services").
			Name(id.Name).SubResource("status").Param("fieldManager", FieldManager)

		switch err := send(ctx, request, patch); {
		case rejected(err):
			w.c.cfg.Log.Error("the API server rejected a condition", "object", id.String(), "error", err)
			return nil
		case superseded(err):
			return nil
		default:
			return err
		}
	})
}

// conditionChanges returns the items of a strategic merge patch.
func conditionChanges(s *corev1.Service, wanted []metav1.Condition) (changes []any) {
	has := slices.Clone(s.Status.Conditions)
	for _, kind := range StateConditions {
		want := meta.FindStatusCondition(wanted, kind)
		if want == nil {
			if meta.FindStatusCondition(has, kind) != nil {
				changes = append(changes, map[string]string{"type": kind, "$patch": "delete"})
			}
			continue
		}

		next := *want
		next.ObservedGeneration = s.Generation
		if meta.SetStatusCondition(&has, next) {
			changes = append(changes, *meta.FindStatusCondition(has, kind))
		}
	}
	return changes
}

// Services returns the cached Services, which must not be modified.
func (c *Client) Services() (all []*corev1.Service) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.resources[routing.KindService].objects {
		all = append(all, o.(*corev1.Service))
	}
	return all
}
