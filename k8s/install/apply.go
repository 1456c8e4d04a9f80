package install

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

// FieldManager is the field manager name for server-side apply.
const FieldManager = "causeway"

// Outcomes for an object.
const (
	Created    = "created"
	Configured = "configured"
	Unchanged  = "unchanged"
	Deleted    = "deleted"
	Left       = "left"
	Ready      = "ready"
	Waiting    = "waiting"
)

// Step is the human-readable outcome for one object.
type Step struct {
	// Object is the kind and name, such as "DaemonSet
	// causeway-system/causeway-agent".
	Object string `json:"object"`
	Did    string `json:"did"`
	// Text holds optional details.
	Text string `json:"text,omitempty"`
}

// entry is an object in the form sent to the API server.
type entry struct {
	*unstructured.Unstructured
}

// entries converts typed objects to entries, without status and unset timestamps.
func entries(objects []runtime.Object) (out []entry, err error) {
	for _, object := range objects {
		fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(object)
		if err != nil {
			return nil, fmt.Errorf("install: %w", err)
		}
		removeEmptyFields(fields)
		out = append(out, entry{&unstructured.Unstructured{Object: fields}})
	}
	return out, nil
}

// removeEmptyFields removes the empty fields that typed objects marshal.
func removeEmptyFields(fields map[string]any) {
	delete(fields, "status")
	for _, path := range [][]string{
		{"metadata", "creationTimestamp"}, {"spec", "template", "metadata", "creationTimestamp"},
	} {
		unstructured.RemoveNestedField(fields, path...)
	}
	claims, _, _ := unstructured.NestedSlice(fields, "spec", "volumeClaimTemplates")
	for _, claim := range claims {
		if claim, ok := claim.(map[string]any); ok {
			delete(claim, "status")
			unstructured.RemoveNestedField(claim, "metadata", "creationTimestamp")
		}
	}
	if claims != nil {
		_ = unstructured.SetNestedSlice(fields, claims, "spec", "volumeClaimTemplates") // it was already a slice
	}
}

func (e entry) String() string {
	if e.GetNamespace() == "" {
		return e.GetKind() + " " + e.GetName()
	}
	return e.GetKind() + " " + e.GetNamespace() + "/" + e.GetName()
}

func (e entry) resource() schema.GroupVersionResource {
	plural, _ := meta.UnsafeGuessKindToResource(e.GroupVersionKind()) // correct for all installed kinds
	return plural
}

func (c *apiClient) resource(e entry) dynamic.ResourceInterface {
	if e.GetNamespace() == "" {
		return c.dynamic.Resource(e.resource())
	}
	return c.dynamic.Resource(e.resource()).Namespace(e.GetNamespace())
}

// apply creates or updates all objects and reports each outcome. It detects
// field ownership conflicts before changing anything, and force takes those
// fields over. With dry, it changes nothing.
func (c *apiClient) apply(ctx context.Context, all []entry, force, dry bool, report func(Step)) error {
	before := make([]*unstructured.Unstructured, len(all))
	var conflicts error
	for i, e := range all {
		has, err := c.resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			continue
		case err != nil:
			return c.explain(e, err)
		case has.GetDeletionTimestamp() != nil:
			return fmt.Errorf("%s is being deleted: try again when it is gone", e)
		}
		before[i] = has
		after, err := c.resource(e).Apply(ctx, e.GetName(), e.Unstructured, applyOptions(force, true))
		if transient(err) { // The other objects would each wait for the same error.
			return errors.Join(conflicts, c.explain(e, err))
		}
		if err != nil {
			conflicts = errors.Join(conflicts, c.explain(e, err))
			continue
		}
		if dry {
			report(Step{Object: e.String(), Did: applyOutcome(has, after), Text: differences(has, after)})
		}
	}
	if conflicts != nil {
		return conflicts
	}
	for i, e := range all {
		if dry {
			if before[i] == nil {
				report(Step{Object: e.String(), Did: Created})
			}
			continue
		}
		after, err := c.resource(e).Apply(ctx, e.GetName(), e.Unstructured, applyOptions(force, false))
		if err != nil {
			return c.explain(e, err)
		}
		step := Step{Object: e.String(), Did: Created}
		if before[i] != nil {
			step.Did = applyOutcome(before[i], after)
		}
		report(step)
	}
	return nil
}

func applyOptions(force, dry bool) metav1.ApplyOptions {
	o := metav1.ApplyOptions{FieldManager: FieldManager, Force: force}
	if dry {
		o.DryRun = []string{metav1.DryRunAll}
	}
	return o
}

// applyOutcome returns the outcome of an apply, ignoring concurrent writes by
// controllers.
func applyOutcome(before, after *unstructured.Unstructured) string {
	if reflect.DeepEqual(stripped(before), stripped(after)) {
		return Unchanged
	}
	return Configured
}

// stripped returns a copy of u without the fields that the API server and
// controllers write.
func stripped(u *unstructured.Unstructured) map[string]any {
	u = u.DeepCopy()
	u.SetManagedFields(nil)
	u.SetResourceVersion("")
	u.SetGeneration(0)
	delete(u.Object, "status")
	return u.Object
}

// explain adds the object's name and advice to an API error.
func (c *apiClient) explain(e entry, err error) error {
	var status apierrors.APIStatus
	switch {
	case apierrors.IsConflict(err) && errors.As(err, &status) && status.Status().Details != nil:
		var owners []string
		for _, cause := range status.Status().Details.Causes {
			if cause.Type == metav1.CauseTypeFieldManagerConflict {
				owners = append(owners, strings.TrimPrefix(cause.Message, "conflict with ")+" manages "+cause.Field)
			}
		}
		if len(owners) > 0 {
			return fmt.Errorf("%s: other field managers own fields that the installation sets: %s; "+
				"release those fields, or take them over with --force-conflicts",
				e, strings.Join(owners, ", "))
		}
	case apierrors.IsForbidden(err):
		return fmt.Errorf("%s: %w: this requires more permissions, such as the ClusterRole cluster-admin", e, err)
	case apierrors.IsInvalid(err):
		return fmt.Errorf("%s: rejected by the API server: %w", e, err)
	}
	return fmt.Errorf("%s at %s: %w", e, c.host, err)
}
