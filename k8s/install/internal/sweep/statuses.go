package sweep

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"causeway/internal/kinds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/progress"
	"causeway/k8s/internal/peerings"
	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/lb/gateway"
)

// statusKinds are the users' kinds whose status Causeway writes. Services and
// Peerings have their own cleanup.
func statusKinds() kinds.List {
	return kinds.All.Where(func(k kinds.Kind) bool {
		return k.Status&^kinds.Relay != 0 && k.Group != "" && k.Name != peerings.Kind
	})
}

// ResetStatuses keeps objects from claiming to be exported, served or enforced.
func (s Sweeper) ResetStatuses(ctx context.Context) (failed error) {
	for _, k := range statusKinds() {
		failed = errors.Join(failed, s.reset(ctx, k, removeOwnStatus))
	}
	return errors.Join(failed, s.RemoveServiceStates(ctx))
}

// RemoveServiceStates removes the conditions that have the state of global Services.
func (s Sweeper) RemoveServiceStates(ctx context.Context) error {
	return s.reset(ctx, kinds.Named("Service"), func(o *unstructured.Unstructured) bool {
		status, _ := o.Object["status"].(map[string]any)
		all, _ := status["conditions"].([]any)
		others := slices.DeleteFunc(slices.Clone(all), func(item any) bool {
			fields, _ := item.(map[string]any)
			kind, _ := fields["type"].(string)
			return slices.Contains(objects.StateConditions, kind)
		})
		if len(others) == len(all) {
			return false
		}

		status["conditions"] = others
		return true
	})
}

// reset writes the statuses that remove has changed.
func (s Sweeper) reset(ctx context.Context, k kinds.Kind, remove func(*unstructured.Unstructured) bool) error {
	reset := 0
	err := s.Each(ctx, Query{Kind: k}, func(api dynamic.ResourceInterface, o *unstructured.Unstructured) (err error) {
		if remove(o) {
			if _, err = api.UpdateStatus(ctx, o, metav1.UpdateOptions{}); err == nil {
				reset++
			}
		}
		return err
	})

	if reset > 0 {
		s.report(progress.Step{Object: "status of " + k.Resource, Did: progress.Deleted, Text: fmt.Sprint(reset)})
	}
	return err
}

// removeOwnStatus removes Causeway's part of a status, and reports whether there
// was one. Other controllers' parts stay.
func removeOwnStatus(o *unstructured.Unstructured) (changed bool) {
	status, _ := o.Object["status"].(map[string]any)
	empty := true
	for field, value := range status {
		all, _ := value.([]any)
		switch field {
		case "parents", "ancestors", "conditions":
			others := slices.DeleteFunc(slices.Clone(all), func(item any) bool {
				fields, _ := item.(map[string]any)
				kind, _ := fields["type"].(string)
				return fields["controllerName"] == gateway.ControllerName || (kind != "" && isOwnCondition(o, kind))
			})
			status[field] = others
			changed = changed || len(others) < len(all)
			empty = empty && len(others) == 0
		default:
			if ours, others := statusManagers(o, "f:"+field); ours && !others {
				delete(status, field)
				changed = true
			} else {
				empty = false
			}
		}
	}
	if changed && empty {
		delete(o.Object, "status") // The API server restores the kind's default.
	}
	return changed
}

func isOwnCondition(o *unstructured.Unstructured, kind string) bool {
	if strings.HasPrefix(kind, "causeway.io/") || strings.HasPrefix(kind, watch.SharedCondition) || kind == watch.KeysCondition {
		return true
	}
	if ours, others := statusManagers(o, "f:conditions", fmt.Sprintf(`k:{"type":%q}`, kind)); ours || others {
		return !others
	}
	// Cilium's lists are atomic, so their last writer manages all conditions. If a
	// policy has this one, Valid is that of Cilium's operator.
	if message, holds := kube.Condition(o, "causeway.io/Valid"); holds || message != "" {
		return false
	}
	ours, others := statusManagers(o, "f:conditions")
	return ours && !others && (kind == "Valid" || strings.HasSuffix(o.GetKind(), "EnvoyConfig"))
}

// statusManagers reports who manages a part of the status.
func statusManagers(o *unstructured.Unstructured, path ...string) (ours, others bool) {
	for _, manager := range managersOf(o, append([]string{"f:status"}, path...)...) {
		switch {
		case slices.Contains(writers, manager):
			ours = true
		case manager != kube.UserAgent: // An earlier uninstall has restored the default.
			others = true
		}
	}
	return ours, others
}

// managersOf returns the field managers of anything at a path of managedFields.
func managersOf(o metav1.Object, path ...string) (managers []string) {
	for _, f := range o.GetManagedFields() {
		var fields map[string]any
		if text, err := json.Marshal(f.FieldsV1); err != nil || json.Unmarshal(text, &fields) != nil {
			continue
		}
		if _, found, _ := unstructured.NestedFieldNoCopy(fields, path...); found {
			managers = append(managers, f.Manager)
		}
	}
	return managers
}
