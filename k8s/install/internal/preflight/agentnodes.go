package preflight

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// CheckAgentChange checks which nodes get an agent when options already exist.
// It checks the platform after an uninstall that kept the options, and for a
// new node selector. It rejects a change that takes the agent off a node.
func (pf Checker) CheckAgentChange(
	ctx context.Context, has, wanted options.Options, skipVirtual bool,
) (warnings []string, err error) {
	_, err = kube.Get[appsv1.DaemonSet](ctx, pf.api, has.Namespace, naming.Agent)
	switch {
	case apierrors.IsNotFound(err):
		return pf.CheckPlatform(ctx, wanted, skipVirtual)
	case err != nil:
		return nil, fmt.Errorf("the API server %s: %w", pf.api.Host, err)
	case maps.Equal(has.Agent.NodeSelector, wanted.Agent.NodeSelector) &&
		reflect.DeepEqual(has.Agent.Tolerations, wanted.Agent.Tolerations):
		return nil, nil
	}
	nodes, err := kube.List[corev1.Node](ctx, pf.api, "", metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("the API server %s: list Nodes: %w", pf.api.Host, err)
	}
	if nodes, err = withoutFailedAgents(ctx, pf.api, has.Namespace, nodes); err != nil {
		return nil, err
	}
	if err := checkAgentsStay(nodes, has.Agent.Workload, wanted.Agent.Workload); err != nil {
		return nil, err
	}
	return pf.CheckPlatform(ctx, wanted, true) // Virtual nodes were accepted at installation.
}

// checkAgentsStay rejects settings that exclude a node with an agent. Nothing
// would remove its CNI configuration, not even a later uninstall.
func checkAgentsStay(nodes []corev1.Node, has, wanted options.Workload) error {
	var lost []string
	for _, n := range nodes {
		if chart.RunsAgent(has, &n) && !chart.RunsAgent(wanted, &n) {
			lost = append(lost, n.Name)
		}
	}
	if len(lost) == 0 {
		return nil
	}

	uninstall := helmvalues.Either("clustermesh uninstall without --purge", "helm uninstall")
	return fmt.Errorf("%s and %s would remove the agent from %s without cleaning up, "+
		"and new pods might not start there: keep them selected and tolerated, "+
		"or run %s and install with the new settings",
		helmvalues.Name("agent-node-selector"), helmvalues.Name("agent-tolerations"), progress.Nodes(lost),
		uninstall)
}

// withoutFailedAgents removes the nodes whose agent is not ready. Taking it off
// such a node loses nothing, and undoes a change that put it there.
func withoutFailedAgents(
	ctx context.Context, api *kube.Client, namespace string, nodes []corev1.Node,
) ([]corev1.Node, error) {
	agents, err := kube.List[corev1.Pod](ctx, api, namespace, metav1.ListOptions{
		LabelSelector: naming.LabelComponent + "=" + naming.AgentComponent,
	})
	if err != nil && !kube.Unreadable(err) {
		return nil, fmt.Errorf("the API server %s: list the agents' Pods: %w", api.Host, err)
	}
	failed := map[string]bool{}
	for _, p := range agents {
		failed[p.Spec.NodeName] = !podstatus.IsReady(&p) && p.DeletionTimestamp == nil
	}
	return slices.DeleteFunc(nodes, func(n corev1.Node) bool { return failed[n.Name] }), nil
}
