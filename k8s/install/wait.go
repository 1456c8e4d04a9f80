package install

import (
	"context"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Wait blocks until all pods of an installation are ready and up to date. If ctx
// is done first, the error describes what was still pending.
func (c *Cluster) Wait(ctx context.Context, o options.Options, report func(progress.Step)) error {
	workloads, err := chart.Workloads(o)
	if err != nil {
		return err
	}
	if err := c.rollouts.WaitForAll(ctx, workloads, report); err != nil {
		return err
	}
	return etcdstore.AwaitMembers(ctx, c.api, o, report)
}

// ExplainAgents reports whether a namespace has the agents' DaemonSet, and why its
// pods are missing or not ready, as far as the user may read that.
func ExplainAgents(ctx context.Context, cfg *rest.Config, namespace string) (installed bool, why string) {
	c, err := Open(cfg)
	if err != nil {
		return false, ""
	}

	set := kube.OfKind("apps/v1", "DaemonSet")
	set.SetNamespace(namespace)
	set.SetName(AgentName)
	live, err := c.api.Resource(set).Get(ctx, AgentName, metav1.GetOptions{})
	if err != nil || live.GetDeletionTimestamp() != nil {
		return false, ""
	}

	why, _ = c.rollouts.Cause(ctx, kube.Entry{Unstructured: live}, naming.AgentComponent) // It is empty after an error.
	return true, why
}
