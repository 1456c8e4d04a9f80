package podstatus

import (
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/internal/exitmarks"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/naming"
)

const (
	// FailureTimeout is how long an agent must keep failing before a wait gives up.
	// It covers a retry, and the readiness probe after it.
	FailureTimeout = 30 * time.Second
	// maxRestarts ends a wait whatever the error. The kubelet takes minutes for them.
	maxRestarts = 4
)

// HopelessAgent describes an up-to-date agent of a DaemonSet that waiting will not
// fix, or returns "". Outdated pods do not count: this rollout may be their fix.
func HopelessAgent(set *unstructured.Unstructured, pods []corev1.Pod, w Warnings) string {
	generation := set.GetAnnotations()["deprecated.daemonset.template.generation"]
	for _, p := range pods {
		if p.DeletionTimestamp != nil || generation == "" || p.Labels["pod-template-generation"] != generation {
			continue
		}
		for _, s := range p.Status.ContainerStatuses {
			if s.Name != naming.AgentContainer || s.Ready {
				continue
			}
			// An agent in a CNI chain does not exit, but fails its probes.
			why := w["Probe/"+p.Name]
			if s.State.Running == nil || why == "" {
				why = ContainerReason(&s)
			}
			if strings.Contains(why, exitmarks.Kernel) {
				return fmt.Sprintf("%s: %s; %s can exclude the node",
					p.Spec.NodeName, why, helmvalues.Name("agent-node-selector"))
			}
			_, invalid, _ := strings.Cut(why, naming.ConfigDir+"/agent.yaml: ")
			// The agent completes its configuration from its Node, which may lag.
			rejected := invalid != "" && !strings.HasPrefix(invalid, exitmarks.Node)
			if rejected || (why != "" && s.RestartCount >= maxRestarts && s.State.Running == nil) {
				return p.Spec.NodeName + ": " + why
			}
		}
	}
	return ""
}
