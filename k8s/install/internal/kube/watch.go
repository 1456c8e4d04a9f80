package kube

import (
	"context"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/watch"
)

// Watch calls seen with an object's current state and with every change, until
// seen returns done or an error, or ctx ends. It passes nil if the object does
// not exist.
func (c *Client) Watch(
	ctx context.Context, e Entry, seen func(*unstructured.Unstructured) (done bool, err error),
) error {
	only := metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector("metadata.name", e.GetName()).String()}
	for {
		list, err := c.Resource(e).List(ctx, only)
		if err != nil {
			return c.Explain(e, err)
		}
		var object *unstructured.Unstructured
		if len(list.Items) > 0 {
			object = &list.Items[0]
		}
		if done, err := seen(object); done || err != nil {
			return err
		}
		from := only
		from.ResourceVersion = list.GetResourceVersion()
		w, err := c.Resource(e).Watch(ctx, from)
		if err != nil {
			return c.Explain(e, err)
		}
		done, err := follow(w, seen)
		w.Stop()
		if done || err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// follow passes a watch's events to seen, until seen is done or the watch expires.
func follow(w watch.Interface, seen func(*unstructured.Unstructured) (bool, error)) (done bool, err error) {
	for event := range w.ResultChan() {
		object, ok := event.Object.(*unstructured.Unstructured)
		switch {
		case event.Type == watch.Error:
			if err := apierrors.FromObject(event.Object); !apierrors.IsResourceExpired(err) && !apierrors.IsGone(err) {
				return false, err
			}
			return false, nil
		case event.Type == watch.Bookmark || !ok:
			continue
		case event.Type == watch.Deleted:
			object = nil
		}
		if done, err := seen(object); done || err != nil {
			return done, err
		}
	}
	return false, nil
}

// Remove deletes an object, and waits until it is gone.
func (c *Client) Remove(ctx context.Context, e Entry) (existed bool, err error) {
	how := metav1.DeletePropagationBackground
	if slices.Contains([]string{"DaemonSet", "StatefulSet", "Deployment", "Job"}, e.GetKind()) {
		how = metav1.DeletePropagationForeground // wait for its pods too
	}

	err = c.Resource(e).Delete(ctx, e.GetName(), metav1.DeleteOptions{PropagationPolicy: &how})
	switch {
	case apierrors.IsNotFound(err):
		return false, nil
	case err != nil:
		return false, c.Explain(e, err)
	}

	isGone := func(object *unstructured.Unstructured) (bool, error) { return object == nil, nil }
	return true, c.Watch(ctx, e, isGone)
}
