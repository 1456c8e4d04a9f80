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
	"causeway/k8s/install/progress"
)

// apply creates or updates all objects and reports each outcome. It detects
// field ownership conflicts before changing anything, and force takes those
// fields over. With dry, it changes nothing.
func (c *apiClient) apply(ctx context.Context, all []kube.Entry, force, dry bool, report func(progress.Step)) error {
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
			report(progress.Step{Object: e.String(), Did: applyOutcome(has, after), Text: kube.Differences(has, after)})
		}
	}
	if conflicts != nil {
		return conflicts
	}
	for i, e := range all {
		if dry {
			if before[i] == nil {
				report(progress.Step{Object: e.String(), Did: progress.Created})
			}
			continue
		}
		after, err := c.Resource(e).Apply(ctx, e.GetName(), e.Unstructured, kube.ApplyOptions(force, false))
		if err != nil {
			return c.Explain(e, err)
		}
		step := progress.Step{Object: e.String(), Did: progress.Created}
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
		return progress.Unchanged
	}
	return progress.Configured
}
