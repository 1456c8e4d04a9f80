package install

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s"
)

// podSample is the number of pods that suffices to see how they get addresses.
const podSample = 500

// survey holds the objects that reveal a cluster's platform and CNI plugin.
// Those that the user may not read are missing.
type survey struct {
	nodes   []corev1.Node
	daemons []appsv1.DaemonSet
	// pods is a sample of the running pods that have their own address.
	pods []corev1.Pod
	// Calico's objects. It has IPAM blocks only if it uses its own IPAM.
	pools, blocks, felixConfigs []unstructured.Unstructured
}

func (det detector) survey(ctx context.Context) (s survey, err error) {
	if s.nodes, err = listObjects[corev1.Node](ctx, det.api, "", metav1.ListOptions{}); err != nil && !unreadable(err) {
		return s, fmt.Errorf("the API server %s: list Nodes: %w", det.api.host, err)
	}
	if s.daemons, err = listObjects[appsv1.DaemonSet](ctx, det.api, metav1.NamespaceAll,
		metav1.ListOptions{}); err != nil &&
		!unreadable(err) {
		return s, fmt.Errorf("the API server %s: list DaemonSets: %w", det.api.host, err)
	}
	s.pods, err = listObjects[corev1.Pod](ctx, det.api, metav1.NamespaceAll, metav1.ListOptions{
		FieldSelector: "status.phase=Running", Limit: podSample,
	})
	if err != nil && !unreadable(err) {
		return s, fmt.Errorf("the API server %s: list Pods: %w", det.api.host, err)
	}
	s.pods = slices.DeleteFunc(s.pods, func(p corev1.Pod) bool { return p.Spec.HostNetwork || p.Status.PodIP == "" })
	for kind, to := range map[string]*[]unstructured.Unstructured{
		"IPPool": &s.pools, "FelixConfiguration": &s.felixConfigs,
	} {
		if *to, err = det.calicoObjects(ctx, kind); err != nil {
			return s, fmt.Errorf("the API server %s: list Calico's %ss: %w", det.api.host, kind, err)
		}
	}
	s.blocks, err = det.api.listOptional(ctx, "crd.projectcalico.org/v1", "IPAMBlock", 1)
	return s, err
}

// listOptional lists up to limit objects (0: all) of a kind that the cluster may
// not have, or the user may not read.
func (c *apiClient) listOptional(
	ctx context.Context, apiVersion, kind string, limit int64,
) ([]unstructured.Unstructured, error) {
	list, err := c.resource(ofKind(apiVersion, kind)).List(ctx, metav1.ListOptions{Limit: limit})
	switch {
	case unreadable(err):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("the API server %s: list objects of kind %s: %w", c.host, kind, err)
	}
	return list.Items, nil
}

// daemon returns the DaemonSet with this name, or nil. It ignores one that
// selects no node, which is how users turn off a managed add-on.
func (s survey) daemon(name string) *appsv1.DaemonSet {
	for i, d := range s.daemons {
		if d.Name == name && (d.Status.DesiredNumberScheduled > 0 || d.Status.ObservedGeneration == 0) {
			return &s.daemons[i]
		}
	}
	return nil
}

// hasNodeLabel reports whether any node has the label.
func (s survey) hasNodeLabel(key string) bool {
	return slices.ContainsFunc(s.nodes, func(n corev1.Node) bool { return n.Labels[key] != "" })
}

// setting returns the value of an environment variable or a "--flag=" of a
// DaemonSet's containers.
func setting(d *appsv1.DaemonSet, name string) string {
	if d == nil {
		return ""
	}
	return podSetting(&d.Spec.Template.Spec, name)
}

func podSetting(pod *corev1.PodSpec, name string) string {
	for _, container := range pod.Containers {
		for _, e := range container.Env {
			if strings.EqualFold(e.Name, name) {
				return e.Value
			}
		}
		// GKE passes the whole command line to a shell.
		for word := range strings.FieldsSeq(strings.Join(slices.Concat(container.Command, container.Args), " ")) {
			if value, ok := strings.CutPrefix(word, name+"="); ok {
				return strings.Trim(value, `"'`)
			}
		}
	}
	return ""
}

// strayPod returns a pod whose address is outside its node's pod CIDRs, and
// those CIDRs. It returns nil if there is none.
func (s survey) strayPod() (*corev1.Pod, []string) {
	cidrs := map[string][]string{}
	for _, n := range s.nodes {
		if k8s.UnsupportedNode(&n) == "" {
			cidrs[n.Name] = n.Spec.PodCIDRs
		}
	}
	for i, p := range s.pods {
		if own, known := cidrs[p.Spec.NodeName]; known && !within(p.Status.PodIP, own) {
			return &s.pods[i], own
		}
	}
	return nil, nil
}

// within reports whether an address is in one of the CIDRs.
func within(address string, cidrs []string) bool {
	a, err := netip.ParseAddr(address)
	return err == nil && slices.ContainsFunc(cidrs, func(text string) bool {
		cidr, err := netip.ParsePrefix(text)
		return err == nil && cidr.Contains(a)
	})
}
