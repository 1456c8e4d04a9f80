package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/wait"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Agents, etcd and the controller use the host network, so they become ready even if
// no ordinary pod can start. The test pod is an ordinary one.
const (
	// testPodTimeout allows for several of the kubelet's attempts to create a sandbox.
	testPodTimeout = 3 * time.Minute
	// testPodCleanup limits its deletion, which also follows an interrupt.
	testPodCleanup = 10 * time.Second
)

// errUntested means that the test pod did not get as far as the pod network.
var errUntested = errors.New("the pod network was not tested")

// errNoCause means that the kubelet has had all of testPodTimeout.
var errNoCause = errors.New("the kubelet has reported no cause: see its log")

// RunTestPod starts a pod in the pod network of a ready installation, and deletes it
// again. It fails if the pod does not start on its node. If the cluster does not
// admit the pod, or ctx expires before a cause is known, it only reports a warning.
//
// The pod has Causeway's image and namespace, and the agents' tolerations. An upgrade runs it
// only if it sets a CNI directory.
func RunTestPod(ctx context.Context, c *Cluster, o options.Options, report func(progress.Step)) error {
	limited, cancel := context.WithTimeoutCause(ctx, testPodTimeout, errNoCause)
	defer cancel()

	err := podTest{c.api, c.rollouts, report}.run(limited, o)
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	if errors.Is(err, errUntested) {
		report(progress.Step{Object: "test pod", Did: progress.Warning, Text: err.Error()})
		return nil
	}
	return err
}

// podTest is one run of [RunTestPod].
type podTest struct {
	api      *kube.Client
	rollouts rollout.Waiter
	report   func(progress.Step)
}

func (t podTest) run(ctx context.Context, o options.Options) error {
	agent, taint, err := t.chooseAgent(ctx, o.Namespace)
	if err != nil {
		return fmt.Errorf("%w: %w", errUntested, err)
	}
	pod, err := chart.TestPodBeside(agent, o)
	if err != nil {
		return err
	}
	pod, err = kube.Create(ctx, t.api, pod)
	if err != nil {
		return fmt.Errorf("%w: %w", errUntested, err)
	}
	defer t.delete(ctx, pod)

	if err := t.await(ctx, pod); err != nil {
		return err
	}
	text := "started on node " + pod.Spec.NodeName
	if taint != "" {
		text += "; your pods need a toleration, because every node with an agent has a taint, such as " + taint
	}
	t.report(progress.Step{Object: "test pod", Did: progress.Ready, Text: text})
	return nil
}

// chooseAgent returns a ready agent's pod, preferably on a node that takes ordinary
// pods. Otherwise it also returns the taint that keeps them away.
func (t podTest) chooseAgent(ctx context.Context, namespace string) (agent *corev1.Pod, taint string, err error) {
	agents, err := kube.List[corev1.Pod](ctx, t.api, namespace, metav1.ListOptions{
		LabelSelector: naming.SelectorText(naming.AgentComponent),
	})
	if err != nil {
		return nil, "", fmt.Errorf("list the agents' pods: %w", err)
	}
	nodes, err := kube.List[corev1.Node](ctx, t.api, "", metav1.ListOptions{})
	if err != nil {
		return nil, "", fmt.Errorf("list Nodes: %w", err)
	}

	for _, node := range nodes {
		i := slices.IndexFunc(agents, func(p corev1.Pod) bool { return p.Spec.NodeName == node.Name && podstatus.IsReady(&p) })
		if i < 0 || podstatus.IsNodeDown(&node) {
			continue
		}
		agent = &agents[i]
		taint = lastingTaint(&node)
		if taint == "" {
			break
		}
	}
	if agent == nil {
		return nil, "", errors.New("no node has a ready agent")
	}
	return agent, taint, nil
}

// lastingTaint returns a taint that keeps ordinary pods off a node, or "". A node
// that has just got its network is still "not ready" for some seconds.
func lastingTaint(node *corev1.Node) string {
	for _, taint := range node.Spec.Taints {
		if taint.Effect != corev1.TaintEffectPreferNoSchedule && taint.Key != corev1.TaintNodeNotReady {
			return taint.ToString()
		}
	}
	return ""
}

// await waits until the pod has started, and reports why it is delayed.
func (t podTest) await(ctx context.Context, pod *corev1.Pod) error {
	cause := ""
	for {
		started, why, err := t.poll(ctx, pod)
		switch {
		case started:
			return nil
		case err != nil && !kube.Transient(err) && !wait.Expired(ctx):
			return fmt.Errorf("%w: %w", errUntested, err)
		case why != "" && why != cause:
			cause = why
			t.report(progress.Step{Object: "test pod", Did: progress.Waiting, Text: why})
		}

		// Waiting does not fix a wrong directory.
		if podstatus.SearchedBinDir(cause) == "" && wait.Sleep(ctx, rollout.PollInterval) {
			continue
		}

		if cause == "" && !errors.Is(context.Cause(ctx), errNoCause) {
			return fmt.Errorf("%w: the timeout expired before the pod could start on node %s", errUntested, pod.Spec.NodeName)
		}
		return fmt.Errorf("the agents are ready, but a test pod did not start on node %s: %s",
			pod.Spec.NodeName, cmp.Or(cause, errNoCause.Error()))
	}
}

func (t podTest) poll(ctx context.Context, pod *corev1.Pod) (started bool, why string, err error) {
	pod, err = kube.Get[corev1.Pod](ctx, t.api, pod.Namespace, pod.Name)
	if err != nil {
		return false, "", err
	}
	if slices.ContainsFunc(pod.Status.ContainerStatuses, hasStarted) {
		return true, "", nil
	}
	if pod.Status.Phase == corev1.PodFailed { // as on a full node
		return false, "", fmt.Errorf("node %s did not run the pod: %s",
			pod.Spec.NodeName, cmp.Or(pod.Status.Message, podstatus.Reason(pod, "")))
	}

	events, err := t.rollouts.WarningsOf(ctx, pod.Namespace)
	return false, podstatus.Reason(pod, events["Pod/"+pod.Name]), err
}

func hasStarted(s corev1.ContainerStatus) bool {
	return s.State.Running != nil || podstatus.Succeeded(s)
}

func (t podTest) delete(ctx context.Context, pod *corev1.Pod) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), testPodCleanup)
	defer cancel()

	// A runtime that cannot create the sandbox cannot confirm its deletion either.
	err := t.api.Core.Delete().Namespace(pod.Namespace).Resource("pods").Name(pod.Name).
		Body(metav1.NewDeleteOptions(0)).Do(ctx).Error()
	if err != nil && !apierrors.IsNotFound(err) {
		t.report(progress.LeftWithWarning("Pod "+pod.Namespace+"/"+pod.Name, err.Error()))
	}
}
