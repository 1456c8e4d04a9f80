package probes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/observe/api"
)

const (
	// labelRun holds the namespace's own name, so a copy under another name is
	// not mistaken for a run's.
	labelRun = "causeway.io/connectivity-test"
	// annotationHeartbeat changes while the run is alive. Only changes count, so
	// clocks need not agree.
	annotationHeartbeat = "causeway.io/heartbeat"
	annotationKeep      = "causeway.io/keep"

	heartbeatInterval = 3 * time.Second
	// abandonedAfter is how long a heartbeat must stand still for its run to
	// count as killed.
	abandonedAfter = 20 * time.Second
)

func isRun(ns corev1.Namespace) bool {
	return strings.HasPrefix(ns.Name, api.TestNamespacePrefix) && ns.Labels[labelRun] == ns.Name
}

func isKept(ns corev1.Namespace) bool { return ns.Annotations[annotationKeep] == "true" }

func (c *Cluster) listRuns(ctx context.Context) ([]corev1.Namespace, error) {
	var list corev1.NamespaceList
	if err := c.core.Get().Resource("namespaces").Param("labelSelector", labelRun).Do(ctx).Into(&list); err != nil {
		return nil, explain("list namespaces", err)
	}
	return slices.DeleteFunc(list.Items, func(ns corev1.Namespace) bool { return !isRun(ns) }), nil
}

// noteOthers records the other runs, for sweep.
func (c *Cluster) noteOthers(ctx context.Context) (err error) {
	c.others, err = c.listRuns(ctx)
	c.listed = time.Now()
	return err
}

func (c *Cluster) createNamespace(ctx context.Context) error {
	ns := &corev1.Namespace{
		Name: c.plan.Namespace,
		Labels: map[string]string{
			labelRun: c.plan.Namespace, "pod-security.kubernetes.io/enforce": "restricted",
			"istio-injection": "disabled", // a sidecar would change what is tested
		},
		Annotations: map[string]string{annotationKeep: fmt.Sprint(c.plan.Keep), "linkerd.io/inject": "disabled"}}
	// A canceled request could create the namespace after Finish looked for it.
	creating, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	err := c.core.Post().Resource("namespaces").Body(ns).Do(creating).Error()
	if !apierrors.IsAlreadyExists(err) && !apierrors.IsForbidden(err) {
		heartbeatCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
		c.stopHeartbeat = stop
		go c.heartbeat(heartbeatCtx)
	}
	if err != nil {
		return explain("create namespace "+ns.Name, err)
	}
	return nil
}

func (c *Cluster) heartbeat(ctx context.Context) {
	for tick := time.Tick(heartbeatInterval); ; {
		select {
		case <-ctx.Done():
			return
		case now := <-tick:
			patch := fmt.Sprintf(`{"metadata":{"annotations":{%q:%q}}}`,
				annotationHeartbeat, now.UTC().Format(time.RFC3339))
			// The next beat retries.
			c.core.Patch(types.MergePatchType).Resource("namespaces").Name(c.plan.Namespace).
				Timeout(2 * heartbeatInterval).Body([]byte(patch)).Do(ctx)
		}
	}
}

// Finish implements [connectivity.Probes].
func (c *Cluster) Finish(ctx context.Context) (notes []string, err error) {
	if c.stopHeartbeat == nil {
		return nil, nil
	}
	c.stopHeartbeat()
	var deleted []string
	if c.plan.Keep {
		notes = append(notes, "kept namespace "+c.plan.Namespace+"; delete it with clustermesh connectivity cleanup")
	} else if err := c.deleteOwn(ctx); err != nil {
		return nil, fmt.Errorf("namespace %s remains; delete it with clustermesh connectivity cleanup: %w",
			c.plan.Namespace, err)
	} else {
		deleted = append(deleted, c.plan.Namespace)
	}
	abandoned, err := c.sweep(ctx, false)
	for _, name := range abandoned {
		notes = append(notes, "deleted namespace "+name+", which a killed run left")
	}
	if err != nil { // not this run's failure
		notes = append(notes, "could not clean up after earlier runs: "+err.Error())
	}
	return append(notes, c.awaitDeletion(ctx, append(deleted, abandoned...))...), nil
}

func (c *Cluster) deleteOwn(ctx context.Context) error {
	var last error
	err := poll(ctx, func() (bool, error) {
		var ns corev1.Namespace
		last = c.core.Get().Resource("namespaces").Name(c.plan.Namespace).Do(ctx).Into(&ns)
		if last == nil &&
			isRun(ns) {
			last = c.delete(ctx, ns.Name, metav1.Preconditions{UID: &ns.UID})
		}
		if apierrors.IsForbidden(last) {
			return false, last
		}
		return last == nil || apierrors.IsNotFound(last), nil
	})
	if err != nil {
		return last
	}
	return nil
}

func (c *Cluster) delete(ctx context.Context, name string, only metav1.Preconditions) error {
	return c.core.Delete().Resource("namespaces").Name(name).
		Body(&metav1.DeleteOptions{Preconditions: &only}).Do(ctx).Error()
}

// Cleanup deletes the namespaces of kept and killed runs, and leaves those of
// runs in progress.
func (c *Cluster) Cleanup(ctx context.Context) (notes []string, err error) {
	if err := c.noteOthers(ctx); err != nil {
		return nil, err
	}
	deleted, err := c.sweep(ctx, true)
	for _, name := range deleted {
		notes = append(notes, "deleted namespace "+name)
	}
	return append(notes, c.awaitDeletion(ctx, deleted)...), err
}

// sweep deletes the namespaces of other runs whose heartbeat has stopped. It
// waits long enough to be sure.
func (c *Cluster) sweep(ctx context.Context, includeKept bool) (deleted []string, err error) {
	var silent []corev1.Namespace
	err = poll(ctx, func() (bool, error) {
		elapsed := time.Since(c.listed)
		now, err := c.listRuns(ctx)
		silent = silentRuns(c.others, now, includeKept)
		return len(silent) == 0 || elapsed > abandonedAfter, err
	})
	if err != nil {
		return nil, err
	}
	for _, ns := range silent {
		// A conflict means that the run has just shown itself alive.
		failed := c.delete(ctx, ns.Name, metav1.Preconditions{UID: &ns.UID, ResourceVersion: &ns.ResourceVersion})
		if failed == nil {
			deleted = append(deleted, ns.Name)
		} else if !apierrors.IsConflict(failed) && !apierrors.IsNotFound(failed) {
			err = errors.Join(err, explain("delete namespace "+ns.Name, failed))
		}
	}
	return deleted, err
}

// silentRuns returns the namespaces whose heartbeat is the same in both lists.
func silentRuns(before, now []corev1.Namespace, includeKept bool) []corev1.Namespace {
	return slices.DeleteFunc(slices.Clone(now), func(ns corev1.Namespace) bool {
		same := slices.ContainsFunc(before, func(b corev1.Namespace) bool {
			return b.UID == ns.UID && b.Annotations[annotationHeartbeat] == ns.Annotations[annotationHeartbeat]
		})
		return !same || ns.DeletionTimestamp != nil || (isKept(ns) && !includeKept)
	})
}

// awaitDeletion returns a note for each namespace that is still terminating when
// ctx ends. Kubernetes completes those by itself.
func (c *Cluster) awaitDeletion(ctx context.Context, names []string) (notes []string) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	_ = poll(ctx, func() (bool, error) {
		names = slices.DeleteFunc(names, func(name string) bool {
			return apierrors.IsNotFound(c.core.Get().Resource("namespaces").Name(name).Do(ctx).Error())
		})
		return len(names) == 0, nil
	})
	for _, name := range names {
		notes = append(notes, "namespace "+name+" is still terminating")
	}
	return notes
}
