package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/install/progress"
)

// Apply creates or updates all objects and reports each outcome. It detects
// field ownership conflicts before changing anything, and force takes those
// fields over. With dry, it changes nothing.
func (c *Client) Apply(ctx context.Context, all []Entry, force, dry bool, report func(progress.Step)) error {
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
		after, err := c.Resource(e).Apply(ctx, e.GetName(), e.Unstructured, ApplyOptions(force, true))
		if Transient(err) { // The other objects would each wait for the same error.
			return errors.Join(conflicts, c.Explain(e, err))
		}
		if err != nil {
			conflicts = errors.Join(conflicts, c.Explain(e, err))
			continue
		}
		if dry {
			report(progress.Step{Object: e.String(), Did: applyOutcome(has, after), Text: Differences(has, after)})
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
		after, err := c.Resource(e).Apply(ctx, e.GetName(), e.Unstructured, ApplyOptions(force, false))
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
	if reflect.DeepEqual(Stripped(before), Stripped(after)) {
		return progress.Unchanged
	}
	return progress.Configured
}

// Patch applies a merge patch to an object.
func Patch[T any, P Typed[T]](ctx context.Context, c *Client, object P, change map[string]any) error {
	e, err := AsEntry(object)
	if err != nil {
		return err
	}
	patch, err := json.Marshal(change)
	if err != nil {
		return err
	}
	if _, err := c.Resource(e).Patch(ctx, e.GetName(), types.MergePatchType, patch,
		metav1.PatchOptions{FieldManager: FieldManager}); err != nil {
		return c.Explain(e, err)
	}
	return nil
}

// Delete deletes an object and its dependents, and waits until it is gone.
func (c *Client) Delete(ctx context.Context, e Entry, report func(progress.Step)) error {
	if existed, err := c.Remove(ctx, e); err != nil || !existed {
		return err
	}
	report(progress.Step{Object: e.String(), Did: progress.Deleted})
	return nil
}
