// Package rollout waits for the pods of workloads and Jobs, and explains delays.
package rollout

import (
	"context"
	"errors"
	"fmt"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/wait"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/progress"
)

// A Waiter polls the objects of one cluster.
type Waiter struct{ api *kube.Client }

// NewWaiter returns a Waiter for a cluster.
func NewWaiter(api *kube.Client) Waiter { return Waiter{api: api} }

// WaitForAll is [Waiter.WaitFor] for each object in turn.
func (rw Waiter) WaitForAll(ctx context.Context, objects []runtime.Object, report func(progress.Step)) error {
	all, err := kube.Entries(kube.WithKinds(objects))
	if err != nil {
		return err
	}
	for _, e := range all {
		if err := rw.WaitFor(ctx, e, report); err != nil {
			return err
		}
	}
	return nil
}

// PollInterval is the polling interval for pending pods, whose status changes
// without a change to their owner.
const PollInterval = time.Second

// PodsPerSecond bounds the average rate at which those pods are listed, and
// maxListInterval the time between two lists.
const (
	PodsPerSecond   = 20
	maxListInterval = 30 * time.Second
)

// diagnosis is why an object's pods were not ready when they were last listed.
type diagnosis struct {
	why     string
	expires time.Time
	// hopeless is the result of podstatus.HopelessAgent.
	hopeless string
}

// WaitFor polls one object until its pods are ready, and reports its progress.
func (rw Waiter) WaitFor(ctx context.Context, e kube.Entry, report func(progress.Step)) error {
	component := e.GetLabels()[naming.LabelComponent]
	lastStatus := "no status seen"
	var last diagnosis
	for hopeful := time.Now(); ; {
		text, done, err := rw.poll(ctx, e, component, &last)
		if err != nil && !wait.Expired(ctx) && kube.Transient(err) {
			text = "will retry: " + err.Error()
			err = nil
		}
		if last.hopeless == "" {
			hopeful = time.Now()
		}
		switch {
		case errors.Is(ctx.Err(), context.Canceled):
			return fmt.Errorf("%s: %w while waiting for its pods; the rollout continues", e, ctx.Err())
		case wait.Expired(ctx):
			return fmt.Errorf("%s: not ready in time (%s): see more with kubectl -n %s describe pods -l %s=%s",
				e, lastStatus, e.GetNamespace(), naming.LabelComponent, component)
		case err != nil:
			return err
		case done:
			report(progress.Step{Object: e.String(), Did: progress.Ready, Text: text})
			return nil
		case time.Since(hopeful) > podstatus.FailureTimeout:
			return fmt.Errorf("%s: an agent keeps failing (%s): fix the cause, or correct the options with "+
				"clustermesh upgrade", e, last.hopeless)
		case text != lastStatus:
			lastStatus = text
			report(progress.Step{Object: e.String(), Did: progress.Waiting, Text: text})
		}
		select {
		case <-ctx.Done():
		case <-time.After(PollInterval):
		}
	}
}

// poll describes the rollout progress of an object's pods, and any cause of delay.
func (rw Waiter) poll(
	ctx context.Context, e kube.Entry, component string, last *diagnosis,
) (text string, done bool, err error) {
	object, err := rw.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return "", false, fmt.Errorf("%s was deleted while waiting for its pods", e)
	}
	if err != nil {
		return "", false, rw.api.Explain(e, err)
	}
	text, done, err = rolloutProgress(object)
	if err != nil || done {
		return text, done, err
	}
	if time.Now().After(last.expires) {
		if *last, err = rw.diagnose(ctx, kube.Entry{Unstructured: object}, component); err != nil {
			return "", false, err
		}
	}
	why := last.why
	if message, failed := kube.Condition(object, "ReplicaFailure"); failed {
		why = podstatus.Tail(message)
	}
	if why != "" {
		text += ": " + why
	}
	return text, false, nil
}

// Cause returns why an object's pods are missing or not ready, or "".
func (rw Waiter) Cause(ctx context.Context, e kube.Entry, component string) (string, error) {
	found, err := rw.diagnose(ctx, e, component)
	return found.why, err
}

// diagnose lists an object's pods and their Events.
func (rw Waiter) diagnose(ctx context.Context, e kube.Entry, component string) (diagnosis, error) {
	pods, err := kube.List[corev1.Pod](ctx, rw.api, e.GetNamespace(), metav1.ListOptions{
		LabelSelector: naming.SelectorText(component),
	})
	if err != nil {
		return diagnosis{}, fmt.Errorf("the pods of %s at %s: %w", e, rw.api.Host, err)
	}
	w, err := rw.WarningsOf(ctx, e.GetNamespace())
	if err != nil {
		return diagnosis{}, err
	}
	why := podstatus.Reasons(pods, w)
	desired, _, _ := unstructured.NestedInt64(e.Object, "status", "desiredNumberScheduled")
	if len(pods) == 0 || (why == "" && int64(len(pods)) < desired) {
		why = w[e.GetKind()+"/"+e.GetName()]
	}
	expires := time.Now().Add(min(time.Duration(len(pods))*time.Second/PodsPerSecond, maxListInterval))
	return diagnosis{why, expires, podstatus.HopelessAgent(e.Unstructured, pods, w)}, nil
}

// rolloutProgress reports how many of a workload's pods are up to date and ready.
func rolloutProgress(object *unstructured.Unstructured) (text string, done bool, err error) {
	var want, updated, ready int32
	var seen bool
	switch object.GetKind() {
	case "DaemonSet":
		var d appsv1.DaemonSet
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &d); err != nil {
			return "", false, err
		}
		s := d.Status
		want = s.DesiredNumberScheduled
		updated = s.UpdatedNumberScheduled
		ready = s.NumberReady
		seen = s.ObservedGeneration >= d.Generation
		if seen && updated < want && d.Spec.UpdateStrategy.Type == appsv1.OnDeleteDaemonSetStrategyType {
			return fmt.Sprintf("%d of %d pods updated, %d ready: delete the others to update them",
				updated, want, ready), ready >= want, nil
		}
	case "Job":
		return JobProgress(object)
	case "Deployment":
		var d appsv1.Deployment
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &d); err != nil {
			return "", false, err
		}
		s := d.Status
		want = *d.Spec.Replicas
		updated = s.UpdatedReplicas
		seen = s.ObservedGeneration >= d.Generation
		ready = max(0, s.ReadyReplicas-(s.Replicas-s.UpdatedReplicas)) // Old pods do not count.
	case "StatefulSet":
		var d appsv1.StatefulSet
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &d); err != nil {
			return "", false, err
		}
		s := d.Status
		want = *d.Spec.Replicas
		updated = s.UpdatedReplicas
		ready = s.ReadyReplicas
		seen = s.ObservedGeneration >= d.Generation
		if s.UpdateRevision == s.CurrentRevision {
			updated = s.Replicas
		}
	}
	if !seen {
		return "its controller has not seen it yet", false, nil
	}
	return fmt.Sprintf("%d of %d pods updated, %d ready", updated, want, ready), updated >= want && ready >= want, nil
}

// WarningsOf returns the latest warning for each object in a namespace.
func (rw Waiter) WarningsOf(ctx context.Context, namespace string) (podstatus.Warnings, error) {
	events, err := kube.List[corev1.Event](ctx, rw.api, namespace, metav1.ListOptions{
		FieldSelector: "type=" + corev1.EventTypeWarning,
	})
	if err != nil {
		return nil, fmt.Errorf("the Events of %s at %s: %w", namespace, rw.api.Host, err)
	}
	return podstatus.LatestWarnings(events), nil
}
