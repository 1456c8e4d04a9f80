package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/installopt"
	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/rollback"
)

// brokenImageError means that a node has tried the image, and could not pull or run it.
type brokenImageError string

func (e brokenImageError) Error() string { return string(e) }

// CheckUpgradeImage runs the image in a pod if it changes, or if o turns on an option that
// the previous version lacks. A bad image would otherwise stop an agent and an etcd member.
// If the pod gets no chance to run in time, it only warns, because the upgrade may be the repair.
func (c *Cluster) CheckUpgradeImage(ctx context.Context, has, o Options, timeout time.Duration) (warning string, err error) {
	before, after := has.flagsNewerThan(version.Previous), o.flagsNewerThan(version.Previous)
	adds := slices.ContainsFunc(after, func(flag string) bool { return !slices.Contains(before, flag) })
	if has.Image == o.Image && !adds {
		return "", nil
	}

	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	isPrevious, err := c.api.isPreviousImage(bounded, o)

	var broken brokenImageError
	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case errors.As(err, &broken):
		return "", fmt.Errorf("%w; nothing was changed, and --check=false proceeds anyway", err)
	case err != nil:
		return "the image is not verified: " + err.Error(), nil
	case isPrevious && len(after) > 0:
		return "", fmt.Errorf("the image %s is version %s, which lacks %s: pass a newer one with --image",
			o.Image, version.Previous, strings.Join(after, ", "))
	}
	return "", nil
}

// flagsNewerThan returns the flags of the options in use that a version lacks.
func (o *Options) flagsNewerThan(target string) (flags []string) {
	for _, option := range installopt.All {
		if version.After(option.Since, target) && option.IsSet(o) {
			flags = append(flags, "--"+option.Flag)
		}
	}
	return flags
}

// CheckRollbackImage runs the options' image in a pod, and rejects it unless it is
// the previous version. Its tag may have been deleted or moved since the upgrade.
func (c *Cluster) CheckRollbackImage(ctx context.Context, o Options) error {
	isPrevious, err := c.api.isPreviousImage(ctx, o)
	if err != nil {
		return fmt.Errorf("%w; --check=false proceeds anyway", err)
	}

	if !isPrevious {
		fix := "pass that version's image with --image"
		if o.Release != "" {
			fix = "run helm upgrade with that version's chart, values and image"
		}
		return fmt.Errorf("the image %s is not version %s: %s", o.Image, rollback.Target, fix)
	}
	return nil
}

// isPreviousImage has a pod print the version of the options' image.
func (c *apiClient) isPreviousImage(ctx context.Context, o Options) (bool, error) {
	v := o.values()
	pod := &corev1.Pod{ObjectMeta: v.podMeta(cleanupComponent, nil), Spec: v.unprivilegedPod("check", []string{"version"})}
	v.customize(cleanupComponent, &pod.Spec)
	pod.GenerateName, pod.Namespace = "causeway-image-check-", o.Namespace
	pod.Spec.RestartPolicy, pod.Spec.ActiveDeadlineSeconds = corev1.RestartPolicyNever, new(int64(jobSeconds))
	pod.Spec.ServiceAccountName, pod.Spec.AutomountServiceAccountToken = StoreName, new(false)

	pod, err := kube.Create(ctx, c, pod)
	if err != nil {
		return false, fmt.Errorf("create a pod that checks the image %s: %w", o.Image, err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		e := kube.OfKind("v1", "Pod")
		e.SetNamespace(pod.Namespace)
		_ = c.Resource(e).Delete(ctx, pod.Name, metav1.DeleteOptions{}) // Its deadline ends it anyway.
	}()

	output, err := c.outputOf(ctx, pod.Namespace, pod.Name)
	if err != nil {
		return false, fmt.Errorf("the image %s does not run: %w", o.Image, err)
	}
	return slices.ContainsFunc(strings.Fields(output), version.IsPrevious), nil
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
			return "", brokenImageError(why)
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
