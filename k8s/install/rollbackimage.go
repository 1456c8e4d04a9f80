package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/rollback"
)

// annotationInstaller has the version of the CLI that applied the agents' DaemonSet.
// Kubernetes copies it to each new ControllerRevision, and it restarts no pod.
const annotationInstaller = "causeway.io/installer"

func markInstaller(objects []runtime.Object) {
	for _, object := range objects {
		if agents, ok := object.(*appsv1.DaemonSet); ok && agents.Name == AgentName {
			metav1.SetMetaDataAnnotation(&agents.ObjectMeta, annotationInstaller, version.Number)
		}
	}
}

// RollbackImage returns the agents' image from before the upgrade to this version,
// or "" if their DaemonSet's history does not reach back that far.
func (c *Cluster) RollbackImage(ctx context.Context, namespace string) (string, error) {
	all, err := kube.List[appsv1.ControllerRevision](ctx, c.api, namespace, metav1.ListOptions{
		LabelSelector: selectorText(agentComponent),
	})
	if err != nil {
		return "", fmt.Errorf("the API server %s: list ControllerRevisions: %w", c.api.Host, err)
	}
	slices.SortFunc(all, func(a, b appsv1.ControllerRevision) int { return cmp.Compare(b.Revision, a.Revision) })
	for _, revision := range all {
		if !version.IsPrevious(revision.Annotations[annotationInstaller]) {
			continue
		}
		template, err := templateOf(revision)
		if err != nil {
			return "", err
		}
		return template.Spec.Containers[0].Image, nil
	}
	return "", nil
}

// CheckRollbackImage runs the options' image in a pod, and rejects it unless it is
// the previous version. Its tag may have been deleted or moved since the upgrade.
func (c *Cluster) CheckRollbackImage(ctx context.Context, o Options) error {
	v := o.values()
	pod := &corev1.Pod{ObjectMeta: v.podMeta(cleanupComponent, nil), Spec: v.unprivilegedPod("check", []string{"version"})}
	v.customize(cleanupComponent, &pod.Spec)
	pod.GenerateName, pod.Namespace = "causeway-image-check-", o.Namespace
	pod.Spec.RestartPolicy, pod.Spec.ActiveDeadlineSeconds = corev1.RestartPolicyNever, new(int64(jobSeconds))
	pod.Spec.ServiceAccountName, pod.Spec.AutomountServiceAccountToken = StoreName, new(false)
	pod, err := kube.Create(ctx, c.api, pod)
	if err != nil {
		return fmt.Errorf("create a pod that checks the image %s: %w; --check=false proceeds anyway", o.Image, err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		e := kube.OfKind("v1", "Pod")
		e.SetNamespace(pod.Namespace)
		_ = c.api.Resource(e).Delete(ctx, pod.Name, metav1.DeleteOptions{}) // Its deadline ends it anyway.
	}()
	output, err := c.api.outputOf(ctx, pod.Namespace, pod.Name)
	if err != nil {
		return fmt.Errorf("the image %s does not run: %w; --check=false proceeds anyway", o.Image, err)
	}
	if !slices.ContainsFunc(strings.Fields(output), version.IsPrevious) {
		fix := "pass that version's image with --image"
		if o.Release != "" {
			fix = "run helm upgrade with that version's chart, values and image"
		}
		return fmt.Errorf("the image %s is not version %s: %s", o.Image, rollback.Target, fix)
	}
	return nil
}

// outputOf waits until a pod has succeeded, and returns its log.
func (c *apiClient) outputOf(ctx context.Context, namespace, name string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, jobSeconds*time.Second)
	defer cancel()
	for {
		pod, err := kube.Get[corev1.Pod](ctx, c, namespace, name)
		if err != nil {
			return "", err
		}
		if pod.Status.Phase == corev1.PodSucceeded {
			log, err := c.Core.Get().AbsPath("/api/v1/namespaces", namespace, "pods", name, "log").DoRaw(ctx)
			return string(log), err
		}
		why := cmp.Or(podstatus.Reasons([]corev1.Pod{*pod}, nil), "its pod is "+string(pod.Status.Phase))
		if pod.Status.Phase == corev1.PodFailed || slices.ContainsFunc(pod.Status.ContainerStatuses, cannotPull) {
			return "", errors.New(why)
		}
		if !wait.Sleep(ctx, pollInterval) {
			return "", fmt.Errorf("%s: %w", why, ctx.Err())
		}
	}
}

func cannotPull(s corev1.ContainerStatus) bool {
	return s.State.Waiting != nil && slices.Contains(
		[]string{"ErrImagePull", podstatus.ReasonNeverPull, "ImagePullBackOff", "InvalidImageName"}, s.State.Waiting.Reason)
}
