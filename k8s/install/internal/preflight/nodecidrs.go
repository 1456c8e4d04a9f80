package preflight

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// ErrNoPodCIDRs names both options, so that the user does not find them one error at a time.
var ErrNoPodCIDRs = helmvalues.Errorf("neither the cluster nor any Node has a pod CIDR: set %s to an unused CIDR, "+
	"such as 10.244.0.0/16, and enable %s",
	helmvalues.Name("pod-cidr"), helmvalues.Setting("allocate-node-cidrs", true))

// CheckPodCIDRSource rejects a cluster that has no pod CIDRs at all, as after a plain kubeadm init.
func (pf Checker) CheckPodCIDRSource(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeCNI || len(o.PodCIDRs) > 0 || o.NodeCIDRs.Allocate {
		return nil
	}

	// If the Nodes cannot be read, Options.Check gives general advice.
	nodes, err := kube.List[corev1.Node](ctx, pf.api, "", metav1.ListOptions{})
	if err == nil && lackPodCIDRs(nodes) {
		return ErrNoPodCIDRs
	}
	return nil
}

// lackPodCIDRs reports whether nothing allocates pod CIDRs. A cloud controller does so only
// after it has initialized a Node.
func lackPodCIDRs(nodes []corev1.Node) bool {
	initialized := slices.ContainsFunc(nodes, func(n corev1.Node) bool { return len(n.Status.Addresses) > 0 })
	return initialized && !(podnetwork.Survey{Nodes: nodes}).HasNodeCIDRs()
}

// checkNodeCIDRs rejects a new installation whose nodes would get no pod CIDR.
func (pf Checker) checkNodeCIDRs(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeCNI {
		return nil
	}
	if has, err := pf.installed(ctx, o.Namespace); has != nil || err != nil {
		return err
	}
	nodes, err := kube.List[corev1.Node](ctx, pf.api, "", metav1.ListOptions{})
	switch {
	case err != nil:
		return fmt.Errorf("the API server %s: list Nodes: %w", pf.api.Host, err)
	case !o.NodeCIDRs.Allocate && lackPodCIDRs(nodes):
		return fmt.Errorf("no Node has a pod CIDR, so no agent could start: "+
			"if Kubernetes allocates none in this cluster, enable %s",
			helmvalues.Setting("allocate-node-cidrs", true))
	case !o.NodeCIDRs.Allocate:
		return nil
	}
	if err := o.NodePools().CheckRoom(detect.AllocationNodes(nodes)); err != nil {
		return fmt.Errorf("%w: use a larger %s, or a longer mask for each node", err, helmvalues.Name("pod-cidr"))
	}
	return nil
}
