package preflight

import (
	"context"
	"errors"
	"fmt"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// CheckNetwork rejects ModeCNI in a cluster that already has a pod network.
func (pf Checker) CheckNetwork(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeCNI {
		return nil
	}
	all, err := kube.List[appsv1.DaemonSet](ctx, pf.api, metav1.NamespaceAll, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list DaemonSets to detect another CNI plugin: %w", pf.api.Host, err)
	}
	ours := false
	for _, d := range all {
		if d.Namespace == o.Namespace {
			// Helm may have installed it. But kubectl creates a new release's with its Job.
			ours = ours || (d.Name == naming.Agent && o.Release == "")
			continue
		}
		if name, ok := podnetwork.Plugins[d.Name]; ok {
			return anotherNetwork(fmt.Sprintf("this cluster already uses %s (DaemonSet %s/%s)",
				name, d.Namespace, d.Name))
		}
	}
	if ours {
		return nil
	}
	if has, err := pf.installed(ctx, o.Namespace); has != nil || err != nil {
		return err
	}
	return pf.checkUnused(ctx)
}

// ErrSecondPlugin means that the cluster has a pod network, so the mode must be chained.
var ErrSecondPlugin = errors.New("cannot be a second CNI plugin")

func anotherNetwork(how string) error {
	return fmt.Errorf("%s, and Causeway %w: %s to keep the existing pod network",
		how, ErrSecondPlugin, helmvalues.Pass(helmvalues.Setting("mode", options.ModeChained)))
}

// checkUnused rejects a cluster whose pod network comes from anything but an
// earlier installation. Not every CNI plugin has a DaemonSet; k3s embeds its
// own. But with any plugin, pods have addresses and nodes are ready.
func (pf Checker) checkUnused(ctx context.Context) error {
	former, err := pf.purgedAt(ctx)
	if err != nil {
		return err
	}
	// The Peering CRD outlives a deleted namespace and a Helm release. Pods and
	// nodes that got their network after its creation got it from Causeway.
	crd := crds.Peering()
	var since time.Time
	if has, err := pf.api.Resource(crd).Get(ctx, crd.GetName(), metav1.GetOptions{}); err == nil {
		since = has.GetCreationTimestamp().Time
	} else if !kube.Unreadable(err) {
		return pf.api.Explain(crd, err)
	}
	ours := func(at *metav1.Time) bool { return !since.IsZero() && at != nil && at.After(since) }
	const some = 500 // enough to find one
	pods, err := kube.List[corev1.Pod](ctx, pf.api, metav1.NamespaceAll, metav1.ListOptions{
		FieldSelector: "status.phase=Running", Limit: some,
	})
	if err != nil {
		return fmt.Errorf("the API server %s: list Pods to detect another CNI plugin: %w", pf.api.Host, err)
	}
	for _, p := range pods {
		if p.Annotations[corev1.MirrorPodAnnotationKey] != "" {
			continue // A mirror pod can be newer than its static pod's network.
		}
		if !p.Spec.HostNetwork && p.Status.PodIP != "" && former.Before(p.CreationTimestamp.Time) &&
			!ours(networkedAt(&p)) {
			return anotherNetwork(fmt.Sprintf("this cluster already has a pod network (%s/%s has the address %s)",
				p.Namespace, p.Name, p.Status.PodIP))
		}
	}
	if !former.IsZero() {
		return nil // an earlier installation's nodes stay ready
	}
	nodes, err := kube.List[corev1.Node](ctx, pf.api, "", metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list Nodes: %w", pf.api.Host, err)
	}
	for _, n := range nodes {
		for _, condition := range n.Status.Conditions {
			if condition.Type == corev1.NodeReady && condition.Status == corev1.ConditionTrue &&
				!ours(&condition.LastTransitionTime) {
				return anotherNetwork(fmt.Sprintf("node %s is ready, so it already has a CNI configuration", n.Name))
			}
		}
	}
	return nil
}

// networkedAt returns when a pod got its network, or nil if that is not known.
func networkedAt(p *corev1.Pod) *metav1.Time {
	for _, condition := range p.Status.Conditions {
		if condition.Type == corev1.PodReadyToStartContainers { // since Kubernetes 1.29
			return &condition.LastTransitionTime
		}
	}
	return p.Status.StartTime
}

// purgedAt returns when the last installation was purged, or the zero Time.
func (pf Checker) purgedAt(ctx context.Context) (at time.Time, err error) {
	system, err := kube.Get[corev1.Namespace](ctx, pf.api, "", metav1.NamespaceSystem)
	if apierrors.IsNotFound(err) {
		return at, nil
	}
	if err != nil {
		return at, fmt.Errorf("the API server %s: Namespace %s: %w", pf.api.Host, metav1.NamespaceSystem, err)
	}
	if text := system.Annotations[naming.AnnotationPurged]; text != "" {
		if at, err = time.Parse(time.RFC3339, text); err != nil {
			return at, fmt.Errorf("the annotation %s of the Namespace %s is not a timestamp: remove it: %w",
				naming.AnnotationPurged, metav1.NamespaceSystem, err)
		}
	}
	return at, nil
}

// checkAddresses rejects routing by node CIDR behind a plugin with its own IPAM.
// Agents could connect none of its pods, so no new pod would start.
func (pf Checker) checkAddresses(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeChained || o.RouteByAddress {
		return nil
	}
	s, err := podnetwork.Take(ctx, pf.api)
	if err != nil {
		return err
	}
	if why := s.OutsideNodeCIDRs(); why != "" {
		return fmt.Errorf("routing by node CIDR cannot work, because %s: install with %s",
			why, helmvalues.Setting("route-by-address", true))
	}
	return nil
}
