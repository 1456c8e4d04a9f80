package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/internal/version"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podstatus"
	"causeway/observe/api"
)

// This file rejects changes to an installation of an unsupported version. Only the
// agents know their version for certain: a tag can move, and kubectl can set an image.
// The objects decide where no agent can be asked, as in the setup Job.

// templateMarks recognize the pod templates of supported versions, by component. A Helm
// release has no annotationInstaller, and Helm keeps the chart's version in a Secret.
var templateMarks = map[string]func(*corev1.PodSpec) bool{
	naming.AgentComponent:      hasVolume(optionsVolume),
	naming.StoreComponent:      setsEnv(etcdkeeper.Env),
	naming.ControllerComponent: setsEnv(ExternalCIDRsEnv),
}

func hasVolume(name string) func(*corev1.PodSpec) bool {
	return func(pod *corev1.PodSpec) bool {
		return slices.ContainsFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == name })
	}
}

func setsEnv(name string) func(*corev1.PodSpec) bool {
	return func(pod *corev1.PodSpec) bool {
		// A webhook may have put another container first.
		return slices.ContainsFunc(pod.Containers, func(c corev1.Container) bool {
			return slices.ContainsFunc(c.Env, func(e corev1.EnvVar) bool { return e.Name == name })
		})
	}
}

// CheckVersion rejects an installation whose objects are of an unsupported version.
func (c *Cluster) CheckVersion(ctx context.Context, namespace string) error {
	agents, err := c.agentsToCheck(ctx, namespace)
	if agents == nil {
		return err
	}
	return c.checkObjectVersions(ctx, agents)
}

// CheckAgentVersions is CheckVersion for a caller that can ask an agent for its status.
// With skipChecks, it rejects only if that agent itself is too old, because the other
// evidence may be outdated.
func (c *Cluster) CheckAgentVersions(
	ctx context.Context, namespace string, ask func(context.Context) (*api.Status, error), skipChecks bool,
) error {
	agents, err := c.agentsToCheck(ctx, namespace)
	if agents == nil {
		return err
	}

	status, err := ask(ctx)
	answered := err == nil
	if answered {
		err = version.Check("cluster "+status.Cluster, status.Version)
	}
	if errors.Is(err, version.ErrUnsupported) {
		return err
	}
	if skipChecks {
		return nil
	}

	if answered {
		err = checkNodeVersions(status)
	} else { // A failed upgrade leaves agents down, and this change may be its repair.
		err = c.checkObjectVersions(ctx, agents)
	}
	if errors.Is(err, version.ErrUnsupported) {
		return fmt.Errorf("%w; if that is done, %s proceeds anyway", err, helmvalues.Setting("check", false))
	}
	return err
}

// agentsToCheck returns the agents' DaemonSet, or nil if the version cannot matter.
// Without agents, only data remains, and that of any version opens.
func (c *Cluster) agentsToCheck(ctx context.Context, namespace string) (*appsv1.DaemonSet, error) {
	agents, err := kube.Get[appsv1.DaemonSet](ctx, c.api, namespace, AgentName)
	if kube.Unreadable(err) { // A user who may not read it cannot apply it either.
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("the API server %s: %w", c.api.Host, err)
	}

	// A CLI that has this check has applied it, so whatever runs now needs a repair.
	marked := agents.Annotations[annotationInstaller]
	if version.IsSupported(marked) && !version.IsPrevious(marked) {
		return nil, nil
	}
	return agents, nil
}

// checkNodeVersions finds the nodes that an unfinished upgrade has left behind.
func checkNodeVersions(status *api.Status) error {
	for _, nodes := range status.Behind {
		if nodes.Cluster != status.Cluster {
			continue
		}
		subject := fmt.Sprintf("cluster %s (on %s)", nodes.Cluster, strings.Join(nodes.Nodes, ", "))
		if err := version.Check(subject, nodes.Version); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) checkObjectVersions(ctx context.Context, agents *appsv1.DaemonSet) error {
	subject := "the installation in the namespace " + agents.Namespace

	// After a handover, Helm keeps the CLI's annotation and never updates it.
	marked := agents.Annotations[annotationInstaller]
	if marked != "" && marked != UnknownVersion && agents.Annotations[annotationHelmRelease] == "" {
		if err := version.Check(subject, marked); err != nil {
			return err
		}
	}

	// Pods count and not their controllers, which kubectl replaces while the Job runs.
	for component, isSupported := range templateMarks {
		pods, err := kube.List[corev1.Pod](ctx, c.api, agents.Namespace, metav1.ListOptions{LabelSelector: naming.SelectorText(component)})
		if err != nil {
			return fmt.Errorf("the API server %s: list Causeway's Pods: %w", c.api.Host, err)
		}
		if runsUnsupported(pods, isSupported) {
			return version.Check(subject, "")
		}
	}
	return nil
}

// runsUnsupported takes one component's pods. An old one that is not ready counts only
// if there is no newer one, because it may remain on a dead node long after an upgrade.
func runsUnsupported(pods []corev1.Pod, isSupported func(*corev1.PodSpec) bool) bool {
	supported := 0
	for _, pod := range pods {
		if isSupported(&pod.Spec) {
			supported++
		} else if podstatus.IsReady(&pod) {
			return true
		}
	}
	return len(pods) > 0 && supported == 0
}
