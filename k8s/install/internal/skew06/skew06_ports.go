package skew06

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	k8slabels "k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/k8s"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/policy"
)

// portClosures describes the deny rules that clients of 0.6.0 could pass at a node port or host
// port, each with the first pod behind such a port.
func (fd Finder) portClosures(ctx context.Context, o options.Options) (lines []string, err error) {
	policies, err := fd.listPolicies(ctx)
	if err != nil || !slices.ContainsFunc(policies, hasDenyRule) {
		return nil, err
	}
	if policies, err = fd.withAPIServers(ctx, policies); err != nil {
		return nil, err
	}

	namespaces, pods, err := fd.listPodsAndNamespaces(ctx)
	if err != nil {
		return nil, err
	}
	services, err := kube.List[corev1.Service](ctx, fd.api, metav1.NamespaceAll, metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("the API server %s: list Services: %w", fd.api.Host, err)
	}
	withNodePorts := map[string][]corev1.Service{}
	for _, s := range services {
		if slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.NodePort != 0 }) {
			withNodePorts[s.Namespace] = append(withNodePorts[s.Namespace], s)
		}
	}

	reported := map[string]bool{}
	for i := range pods {
		pod := &pods[i]
		to, ok := podEnd(o.ClusterName, pod, namespaces)
		if !ok {
			continue
		}

		for _, port := range exposedPorts(pod, withNodePorts[pod.Namespace]) {
			protocol := policy.Protocols[string(cmp.Or(port.protocol, corev1.ProtocolTCP))]
			for _, rule := range policy.DeniedAtPort(policies, &policy.Connection{To: to, Protocol: protocol, Port: port.target}) {
				if reported[rule.String()] {
					continue
				}
				reported[rule.String()] = true
				lines = append(lines, fmt.Sprintf("%s will also apply at %s, which leads to the pod %s/%s; "+
					"narrow it if denied clients rely on such a port", rule, port.name, pod.Namespace, pod.Name))
			}
		}
	}
	return lines, nil
}

func hasDenyRule(p *policy.Policy) bool {
	return slices.ContainsFunc(p.Specs, func(s policy.Spec) bool {
		return slices.ContainsFunc(s.Rules, func(r policy.Rule) bool { return r.Action == policy.Deny })
	})
}

// listPodsAndNamespaces returns the labels of each namespace, and all pods.
func (fd Finder) listPodsAndNamespaces(ctx context.Context) (map[string]map[string]string, []corev1.Pod, error) {
	namespaces, err := kube.List[corev1.Namespace](ctx, fd.api, "", metav1.ListOptions{})
	if err != nil {
		return nil, nil, fmt.Errorf("the API server %s: list namespaces: %w", fd.api.Host, err)
	}
	pods, err := kube.List[corev1.Pod](ctx, fd.api, metav1.NamespaceAll, metav1.ListOptions{})
	if err != nil {
		return nil, nil, fmt.Errorf("the API server %s: list pods: %w", fd.api.Host, err)
	}

	labelsOf := map[string]map[string]string{}
	for _, n := range namespaces {
		labelsOf[n.Name] = n.Labels
	}
	return labelsOf, pods, nil
}

// podEnd returns what policies see of a pod, or false if they do not apply to it.
func podEnd(cluster string, pod *corev1.Pod, namespaces map[string]map[string]string) (policy.End, bool) {
	selectable := k8s.SelectableLabels(pod)
	ended := pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
	address, _ := netip.ParseAddr(pod.Status.PodIP) // No CIDR contains an invalid one.

	end := policy.End{
		Kind: policy.Pod, Cluster: cluster, Labels: selectable, Namespace: namespaces[pod.Namespace], Address: address,
	}
	return end, !ended && !pod.Spec.HostNetwork
}

// An exposedPort is a node port or host port, with the pod's port behind it.
type exposedPort struct {
	name     string
	protocol corev1.Protocol
	target   uint16
}

// exposedPorts returns a pod's host ports, and the node ports that it has in its namespace's Services.
func exposedPorts(pod *corev1.Pod, services []corev1.Service) (all []exposedPort) {
	named := map[string]int32{}
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		for _, p := range c.Ports {
			named[p.Name] = p.ContainerPort
			if p.HostPort != 0 {
				all = append(all, exposedPort{fmt.Sprint("host port ", p.HostPort), p.Protocol, uint16(p.ContainerPort)})
			}
		}
	}

	for _, s := range services {
		if len(s.Spec.Selector) == 0 || !k8slabels.ValidatedSetSelector(s.Spec.Selector).Matches(k8slabels.Set(pod.Labels)) {
			continue
		}
		for _, p := range s.Spec.Ports {
			target := cmp.Or(p.TargetPort.IntVal, p.Port)
			if p.TargetPort.Type == intstr.String {
				target = named[p.TargetPort.StrVal]
			}
			if p.NodePort != 0 && target != 0 {
				all = append(all, exposedPort{fmt.Sprint("node port ", p.NodePort), p.Protocol, uint16(target)})
			}
		}
	}
	return all
}
