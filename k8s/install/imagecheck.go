package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// pullTimeout covers the kubelet's retries after 10 s and 30 s, so that a registry's
// brief failure does not reject an image.
const pullTimeout = 35 * time.Second

// podDeadline is that of the check's pod, and includes the time to pull its image.
const podDeadline = 4 * time.Minute

// errBrokenImage means that a node has tried the image, and could not pull or run it.
var errBrokenImage = errors.New("does not run")

// errNoVersion means that the image runs, but does not print a version as Causeway does.
var errNoVersion = errors.New("names no version")

// versionOutput matches the line of "clustermesh version".
var versionOutput = regexp.MustCompile(`(?m)^clustermesh (\d+\.\d+\.\d+(?:-[\w.-]+)?) `)

// An ImageCheck is the result of [Cluster.CheckUpgradeImage].
// The version of an unverified image is recorded as unknown, unless it has the CLI's own tag.
type ImageCheck struct {
	// Version is the value for [Settings].ImageVersion.
	Version string
	// Warning says why the image is not verified.
	Warning string
}

// CheckUpgradeImage runs the image in a pod if it changes, or if o turns on an option that
// the previous version lacks. A bad image would otherwise stop an agent and an etcd member.
// If the pod gets no chance to run in time, it only warns, because the upgrade may be the repair.
func (c *Cluster) CheckUpgradeImage(
	ctx context.Context, has, o options.Options, timeout time.Duration, report func(progress.Step),
) (ImageCheck, error) {
	before := flagsNewerThan(&has, version.Previous)
	after := flagsNewerThan(&o, version.Previous)
	adds := slices.ContainsFunc(after, func(flag string) bool { return !slices.Contains(before, flag) })
	if has.Image == o.Image && !adds {
		return ImageCheck{}, nil
	}

	report(progress.Step{Object: "image " + o.Image, Did: progress.Waiting, Text: "running it in a test pod"})
	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	found, err := c.imageVersion(bounded, o)

	switch {
	case ctx.Err() != nil:
		return ImageCheck{}, ctx.Err()
	case errors.Is(err, errBrokenImage):
		return ImageCheck{}, fmt.Errorf("%w; nothing was changed, and %s proceeds anyway",
			err, helmvalues.Setting("check", false))
	case errors.Is(err, errNoVersion):
		return ImageCheck{}, fmt.Errorf("%w, so it is not Causeway %s or later: pass another with %s",
			err, version.Previous, helmvalues.Name("image"))
	case err != nil:
		return ImageCheck{Warning: err.Error()}, nil
	}

	if !version.IsSupported(found) {
		return ImageCheck{}, fmt.Errorf("the image %s is version %s: pass one of %s or later with %s",
			o.Image, found, version.Previous, helmvalues.Name("image"))
	}
	release, _, _ := strings.Cut(found, "-") // A development build has its release's options.
	if lacks := flagsNewerThan(&o, release); len(lacks) > 0 {
		return ImageCheck{}, fmt.Errorf("the image %s is version %s, which lacks %s: pass a newer one with %s",
			o.Image, found, strings.Join(lacks, ", "), helmvalues.Name("image"))
	}
	return ImageCheck{Version: found}, nil
}

// flagsNewerThan returns the flags of the options in use that a version lacks.
func flagsNewerThan(o *options.Options, target string) (flags []string) {
	for _, option := range installopt.All {
		if version.After(option.Since, target) && option.IsSet(o) {
			flags = append(flags, helmvalues.Name(option.Flag).String())
		}
	}
	return flags
}

// CheckRollbackImage runs the options' image in a pod, and returns its version. It
// rejects all but the previous one: the tag may have been deleted or moved since the upgrade.
func (c *Cluster) CheckRollbackImage(ctx context.Context, o options.Options) (string, error) {
	found, err := c.imageVersion(ctx, o)
	if err != nil && !errors.Is(err, errNoVersion) {
		return "", fmt.Errorf("%w; %s proceeds anyway", err, helmvalues.Setting("check", false))
	}

	if !version.IsPrevious(found) {
		fix := fmt.Sprintf("pass that version's image with %s", helmvalues.Name("image"))
		if o.Release != "" {
			fix = "run helm upgrade with that version's chart, values and image"
		}
		return "", fmt.Errorf("the image %s is not version %s: %s", o.Image, version.Previous, fix)
	}
	return found, nil
}

// imageVersion has a pod print the version of the options' image.
func (c *Cluster) imageVersion(ctx context.Context, o options.Options) (string, error) {
	pod, err := chart.ImageCheckPod(o)
	if err != nil {
		return "", err
	}

	pod, err = kube.Create(ctx, c.api, pod)
	if err != nil {
		return "", fmt.Errorf("the image %s is not verified: create a pod: %w", o.Image, err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		e := kube.OfKind("v1", "Pod")
		e.SetNamespace(pod.Namespace)
		_ = c.api.Resource(e).Delete(ctx, pod.Name, metav1.DeleteOptions{}) // Its deadline ends it anyway.
	}()

	output, err := c.outputOf(ctx, pod.Namespace, pod.Name)
	if errors.Is(err, errBrokenImage) {
		return "", fmt.Errorf("the image %s %w", o.Image, err)
	} else if err != nil {
		return "", fmt.Errorf("the image %s is not verified: %w", o.Image, err)
	}

	match := versionOutput.FindStringSubmatch(output)
	if match == nil {
		return "", fmt.Errorf("the image %s %w", o.Image, errNoVersion)
	}
	return match[1], nil
}

// outputOf waits until a pod has succeeded, and returns its log.
func (c *Cluster) outputOf(ctx context.Context, namespace, name string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, podDeadline)
	defer cancel()

	var firstFailedPull time.Time
	for {
		pod, err := kube.Get[corev1.Pod](ctx, c.api, namespace, name)
		if err != nil {
			return "", err
		}
		if pod.Status.Phase == corev1.PodSucceeded {
			log, err := c.api.Core.Get().AbsPath("/api/v1/namespaces", namespace, "pods", name, "log").DoRaw(ctx)
			return string(log), err
		}
		if err := failureOf(pod); err != nil {
			return "", err
		}

		pullFailed := waitsFor(pod, "ErrImagePull", "ImagePullBackOff")
		if pullFailed && firstFailedPull.IsZero() {
			firstFailedPull = time.Now()
		}
		expired := !wait.Sleep(ctx, rollout.PollInterval)
		switch {
		case pullFailed && (expired || time.Since(firstFailedPull) > pullTimeout):
			return "", fmt.Errorf("%w: %s", errBrokenImage, describePod(pod))
		case expired:
			return "", fmt.Errorf("%s: %w", describePod(pod), ctx.Err())
		}
	}
}

// failureOf returns an error if waiting for the pod is pointless.
func failureOf(pod *corev1.Pod) error {
	failed := pod.Status.Phase == corev1.PodFailed
	switch {
	case failed && pod.Status.Reason != "": // The kubelet rejected or evicted it, which says nothing about the image.
		return fmt.Errorf("node %s did not run its pod: %s", pod.Spec.NodeName, cmp.Or(pod.Status.Message, pod.Status.Reason))
	case failed || waitsFor(pod, podstatus.ReasonNeverPull, "InvalidImageName"):
		return fmt.Errorf("%w: %s", errBrokenImage, describePod(pod))
	}
	return nil
}

func waitsFor(pod *corev1.Pod, reasons ...string) bool {
	return slices.ContainsFunc(pod.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool {
		return s.State.Waiting != nil && slices.Contains(reasons, s.State.Waiting.Reason)
	})
}

func describePod(pod *corev1.Pod) string {
	return cmp.Or(podstatus.Reasons([]corev1.Pod{*pod}, nil), "its pod is "+string(pod.Status.Phase))
}
