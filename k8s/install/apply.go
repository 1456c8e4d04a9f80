package install

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/kube"
)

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

// apply creates or updates all objects and reports each outcome. It detects
// field ownership conflicts before changing anything, and force takes those
// fields over. With dry, it changes nothing.
func (c *apiClient) apply(ctx context.Context, all []kube.Entry, force, dry bool, report func(Step)) error {
	before := make([]*unstructured.Unstructured, len(all))
	var conflicts error
	for i, e := range all {
		has, err := c.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			continue
		case err != nil:
			return c.Explain(e, err)
		case has.GetDeletionTimestamp() != nil:
			return fmt.Errorf("%s is being deleted: try again when it is gone", e)
		}
		before[i] = has
		after, err := c.Resource(e).Apply(ctx, e.GetName(), e.Unstructured, kube.ApplyOptions(force, true))
		if kube.Transient(err) { // The other objects would each wait for the same error.
			return errors.Join(conflicts, c.Explain(e, err))
		}
		if err != nil {
			conflicts = errors.Join(conflicts, c.Explain(e, err))
			continue
		}
		if dry {
			report(Step{Object: e.String(), Did: applyOutcome(has, after), Text: kube.Differences(has, after)})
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
		after, err := c.Resource(e).Apply(ctx, e.GetName(), e.Unstructured, kube.ApplyOptions(force, false))
		if err != nil {
			return c.Explain(e, err)
		}
		step := Step{Object: e.String(), Did: Created}
		if before[i] != nil {
			step.Did = applyOutcome(before[i], after)
		}
		report(step)
	}
	return nil
}

// applyOutcome returns the outcome of an apply, ignoring concurrent writes by
// controllers.
func applyOutcome(before, after *unstructured.Unstructured) string {
	if reflect.DeepEqual(kube.Stripped(before), kube.Stripped(after)) {
		return Unchanged
	}
	return Configured
}
