package uninstall

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/exitmarks"
	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/boot"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// cleanTimeout is how long a cleanup waits for another node to finish. It allows
// for an image pull, and for Kubernetes to notice that a node is down.
const cleanTimeout = 90 * time.Second

// undoSteps is the number of the undo DaemonSet's init containers.
const undoSteps = 2

// nodeCleaner runs the DaemonSet of [chart.UndoDaemonSet].
type nodeCleaner struct {
	api      *kube.Client
	rollouts rollout.Waiter
	o        options.Options
	report   func(progress.Step)

	set kube.Entry
	// complete means that finish has removed the datapath from all nodes.
	complete bool
}

// start creates or updates the DaemonSet.
func (nc *nodeCleaner) start(ctx context.Context, plan chart.UndoPlan) error {
	set, err := chart.UndoDaemonSet(nc.o, plan)
	if err != nil {
		return err
	}
	nodes, err := nc.nodes(ctx)
	if err != nil {
		return err
	}
	pod := &set.Spec.Template.Spec
	for i := range pod.InitContainers {
		c := &pod.InitContainers[i]
		c.Env = append(c.Env, corev1.EnvVar{Name: naming.EnvRuntime, Value: commonRuntime(nodes)})
	}
	// Without the installation's quota, GKE rejects the priority class.
	if _, err := kube.Get[corev1.ResourceQuota](ctx, nc.api, nc.o.Namespace, naming.Quota); err != nil {
		pod.PriorityClassName = ""
	}
	all, err := kube.Entries(kube.WithKinds([]runtime.Object{set}))
	if err != nil {
		return err
	}
	nc.set = all[0]
	// An interrupted uninstall may have left it terminating.
	if old, _ := kube.Find[appsv1.DaemonSet](ctx, nc.api, nc.o.Namespace, naming.Undo); old != nil &&
		old.DeletionTimestamp != nil {
		if err := nc.stop(ctx); err != nil {
			return err
		}
	}
	return nc.api.Apply(ctx, all, true, false, nc.report)
}

// commonRuntime returns the name of the container runtime of all nodes, or "".
func commonRuntime(nodes []corev1.Node) (name string) {
	for i, n := range nodes {
		own, _, _ := strings.Cut(n.Status.NodeInfo.ContainerRuntimeVersion, ":")
		if i > 0 && own != name {
			return ""
		}
		name = own
	}
	return name
}

// nodes returns the nodes that can have had an agent.
func (nc *nodeCleaner) nodes(ctx context.Context) ([]corev1.Node, error) {
	nodes, err := kube.List[corev1.Node](ctx, nc.api, "", metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("the API server %s: list Nodes: %w", nc.api.Host, err)
	}
	return slices.DeleteFunc(nodes, func(n corev1.Node) bool { return k8s.UnsupportedNode(&n) != "" }), nil
}

// cleanProgress is the state of the DaemonSet's pods at one time.
type cleanProgress struct {
	// done and pending are the pods on live nodes.
	done, pending []corev1.Pod
	// down names the other nodes.
	down []string
	// missing counts the pods that have not been created.
	missing int
}

func progressOf(nodes []corev1.Node, pods []corev1.Pod, desired, steps int) (p cleanProgress) {
	live := map[string]bool{}
	for i := range nodes {
		live[nodes[i].Name] = !podstatus.IsNodeDown(&nodes[i])
		if !live[nodes[i].Name] {
			p.down = append(p.down, nodes[i].Name)
		}
	}
	p.missing = max(0, desired-len(pods))
	for _, pod := range pods {
		statuses := pod.Status.InitContainerStatuses
		switch {
		case !live[nodeOf(&pod)]:
		case pod.DeletionTimestamp == nil && len(statuses) >= steps && podstatus.Succeeded(statuses[steps-1]):
			p.done = append(p.done, pod)
		default:
			p.pending = append(p.pending, pod)
		}
	}
	return p
}

// nodeOf returns the node of a DaemonSet's pod, even before it is scheduled.
func nodeOf(p *corev1.Pod) string {
	if a := p.Spec.Affinity; p.Spec.NodeName == "" && a != nil && a.NodeAffinity != nil {
		if required := a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution; required != nil {
			for _, term := range required.NodeSelectorTerms {
				if len(term.MatchFields) > 0 && len(term.MatchFields[0].Values) > 0 {
					return term.MatchFields[0].Values[0]
				}
			}
		}
	}
	return p.Spec.NodeName
}

func (nc *nodeCleaner) poll(ctx context.Context, steps int) (p cleanProgress, err error) {
	set, err := kube.Get[appsv1.DaemonSet](ctx, nc.api, nc.o.Namespace, naming.Undo)
	if err != nil {
		return p, nc.api.Explain(nc.set, err)
	}
	nodes, err := nc.nodes(ctx)
	if err != nil {
		return p, err
	}
	pods, err := kube.List[corev1.Pod](ctx, nc.api, nc.o.Namespace, metav1.ListOptions{
		LabelSelector: naming.SelectorText(naming.UndoComponent),
	})
	if err != nil {
		return p, fmt.Errorf("the pods of %s at %s: %w", nc.set, nc.api.Host, err)
	}
	desired := int(set.Status.DesiredNumberScheduled)
	p = progressOf(nodes, pods, desired, steps)
	if set.Status.ObservedGeneration < set.Generation && len(p.pending) == 0 {
		p.missing = max(p.missing, 1) // More pods may follow.
	}
	return p, nil
}

// await waits until every live node has finished the first steps init containers,
// or none has for cleanTimeout. In that case it also returns the cause.
func (nc *nodeCleaner) await(ctx context.Context, steps int) (p cleanProgress, cause string, err error) {
	for done, since := -1, time.Now(); ; {
		now, err := nc.poll(ctx, steps)
		if err == nil {
			p = now
		} else if !kube.Transient(err) || ctx.Err() != nil || time.Since(since) > cleanTimeout {
			return p, "", err
		}
		switch {
		case err != nil:
		case len(p.pending)+p.missing == 0:
			return p, "", nil
		case len(p.done) > done:
			done = len(p.done)
			since = time.Now()
			nc.report(progress.Step{Object: nc.set.String(), Did: progress.Waiting, Text: fmt.Sprintf("step %d of %d: %d of %d nodes",
				steps, undoSteps, done, done+len(p.pending)+p.missing)})
		case time.Since(since) > cleanTimeout:
			why, err := nc.rollouts.Cause(ctx, nc.set, naming.UndoComponent)
			return p, why, err
		}
		wait.Sleep(ctx, rollout.PollInterval+time.Duration(len(p.done)+len(p.pending))*time.Second/(10*rollout.PodsPerSecond))
	}
}

// finish waits until the nodes are clean, reports what remains, and deletes the
// DaemonSet. The agents must have been deleted.
func (nc *nodeCleaner) finish(ctx context.Context) error {
	p, cause, err := nc.await(ctx, undoSteps)
	if err != nil {
		return errors.Join(err, nc.stop(ctx))
	}
	nc.complete = len(p.done) > 0 && len(p.down)+len(p.pending)+p.missing == 0
	remains := map[string][]string{}
	for _, pod := range p.done {
		text := strings.TrimSpace(pod.Status.InitContainerStatuses[undoSteps-1].State.Terminated.Message)
		nc.complete = nc.complete && (text == "" || strings.HasPrefix(text, exitmarks.Cleaned))
		remains[text] = append(remains[text], pod.Spec.NodeName)
	}
	for _, text := range slices.Sorted(maps.Keys(remains)) {
		step := progress.Step{Object: progress.Nodes(remains[text]), Did: progress.Left, Text: text}
		if text == "" {
			step.Did = progress.Ready
			step.Text = "cleaned"
		}
		nc.report(step)
	}
	for _, node := range p.down {
		nc.warn(ctx, node, "it is down")
	}
	if cause == "" {
		cause = "timed out"
	}
	for i := range p.pending {
		nc.warn(ctx, nodeOf(&p.pending[i]), cause)
	}
	if p.missing > 0 {
		nc.report(progress.LeftWithWarning("nodes", "not all are cleaned: "+cause))
	}
	return nc.stop(ctx)
}

// warn reports a node that was not cleaned, also in an Event, which outlasts the
// log of a hook.
func (nc *nodeCleaner) warn(ctx context.Context, node, cause string) {
	text := fmt.Sprintf("not cleaned (%s): Causeway's CNI configuration and datapath remain, and new pods may not "+
		"start there: replace the node, or run clustermesh uninstall when it works again", cause)
	nc.report(progress.LeftWithWarning("node "+node, text))
	now := metav1.Now()
	_, _ = kube.Create(ctx, nc.api, &corev1.Event{ // The report has it too.
		GenerateName: "causeway-uninstall.", Namespace: metav1.NamespaceDefault,
		InvolvedObject: corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: node},
		Type:           corev1.EventTypeWarning, Reason: naming.ReasonNotRemoved, Message: text,
		Source: corev1.EventSource{Component: "causeway"}, FirstTimestamp: now, LastTimestamp: now, Count: 1,
	})
}

// stop deletes the DaemonSet, even if ctx is done: it would undo the next
// installation.
func (nc *nodeCleaner) stop(ctx context.Context) error {
	if nc.set.Unstructured == nil {
		return nil
	}
	timeout := cleanTimeout
	if ctx.Err() != nil {
		timeout = 5 * time.Second
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	err := nc.api.Delete(ctx, nc.set, nc.report)
	if err != nil && ctx.Err() != nil {
		nc.report(progress.LeftWithWarning(nc.set.String(), "its pods are still terminating"))
		return nil
	}
	return err
}

// releasePods force-deletes Causeway's terminating pods on nodes that are down,
// until stop is called. They would block the deletion of their owners and volumes.
func (nc *nodeCleaner) releasePods(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for wait.Sleep(ctx, 2*rollout.PollInterval) {
			// The caller's own requests report errors.
			pods, _ := kube.List[corev1.Pod](ctx, nc.api, nc.o.Namespace, metav1.ListOptions{
				LabelSelector: naming.LabelName + "=causeway",
			})
			pods = slices.DeleteFunc(pods, func(p corev1.Pod) bool { return p.DeletionTimestamp == nil })
			if len(pods) == 0 {
				continue
			}
			nodes, _ := nc.nodes(ctx)
			down := progressOf(nodes, nil, 0, 0).down
			for i := range pods {
				if e, err := kube.AsEntry(&pods[i]); err == nil && slices.Contains(down, pods[i].Spec.NodeName) {
					_ = nc.api.Resource(e).Delete(ctx, e.GetName(), *metav1.NewDeleteOptions(0))
				}
			}
		}
	})
	return func() { cancel(); running.Wait() }
}

// removeTaints removes Causeway's startup taints, since no agent will.
func (nc *nodeCleaner) removeTaints(ctx context.Context) error {
	var untainted []string
	for again := true; again; {
		again = false
		nodes, err := kube.List[corev1.Node](ctx, nc.api, "", metav1.ListOptions{})
		if err != nil {
			return fmt.Errorf("the API server %s: list Nodes: %w", nc.api.Host, err)
		}
		for i := range nodes {
			removed, err := boot.RemoveTaints(ctx, nc.api.Core, &nodes[i], boot.TaintNotReady, boot.TaintNotReadyAutoscaler)
			switch {
			case apierrors.IsConflict(err):
				again = true
			case err != nil:
				nc.report(progress.LeftWithWarning("node "+nodes[i].Name, err.Error()))
			case len(removed) > 0:
				untainted = append(untainted, nodes[i].Name)
			}
		}
	}
	if len(untainted) > 0 {
		nc.report(progress.Step{
			Object: "startup taint of " + progress.Nodes(untainted), Did: progress.Deleted,
			Text: "if a node pool sets it, remove it there too, or new nodes will run no pods",
		})
	}
	return nil
}

// needsNodeRestore reports whether agents have written CNI configurations to
// nodes. It also sets o's image to one that is known to run, because the
// configured one may not exist.
func (u Uninstaller) needsNodeRestore(ctx context.Context, o *options.Options) (bool, error) {
	pods, err := kube.List[corev1.Pod](ctx, u.api, o.Namespace, metav1.ListOptions{
		LabelSelector: naming.SelectorText(naming.AgentComponent),
	})
	if err != nil {
		return false, fmt.Errorf("the agents' pods at %s: %w", u.api.Host, err)
	}
	for _, p := range pods {
		for _, s := range p.Status.InitContainerStatuses {
			if s.State.Terminated == nil || s.State.Terminated.ExitCode != 0 {
				continue
			}
			o.Image = p.Spec.InitContainers[0].Image
			return true, nil
		}
	}
	// Without pods, an earlier uninstall may have missed a node.
	return o.Mode == options.ModeChained || len(pods) == 0, nil
}
