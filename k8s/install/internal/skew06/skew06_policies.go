package skew06

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/internal/kinds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/rollback"
	"causeway/policy"
	policymanifest "causeway/policy/manifest"
)

// closureTexts describe what a rule closes since 0.6.0, and how to keep it open.
var closureTexts = map[policy.Closed]string{
	policy.ClosesPeerPods: "will also deny the pods of other clusters; to keep it local, select by the label " +
		policy.ClusterLabel,
	policy.ClosesPeerNodes: "will also deny the nodes of other clusters; to keep it local, select by the label " +
		policy.ClusterLabel,
	policy.ClosesOmitted: "selects by a label that other clusters do not publish, and will deny their pods that " +
		"may have it; select by another label",
	policy.ClosesOwnNode: "will also deny a pod's own node and its hostNetwork pods; to admit them, " +
		"name the denied peers without host, kube-apiserver, cluster, cluster-mesh and all",
	policy.ClosesInterfaces: "is a host firewall, which Causeway will also apply on VPN devices, container bridges " +
		"and a primary plugin's IP-in-IP or WireGuard tunnel; allow the clients there by CIDR, such as SSH over Tailscale. " +
		"Peers' nodes will need a rule for 6443, Kubernetes' etcd and a primary plugin's ports",
}

// policyClosures describes the rules that close traffic which 0.6.0 left open.
func (fd Finder) policyClosures(ctx context.Context) (lines []string, err error) {
	policies, err := fd.listPolicies(ctx)
	if err != nil {
		return nil, err
	}

	for _, closure := range policy.NewlyDenied(policies) {
		lines = append(lines, closure.String()+" "+closureTexts[closure.Closes])
	}
	return slices.Compact(lines), nil // A rule with several port lists is parsed as several.
}

// gatewayPolicyClosures names the policies that will restrict gateways.
func (fd Finder) gatewayPolicyClosures(ctx context.Context, o options.Options) (lines []string, err error) {
	if !o.Gateway.Enabled || !detect.PolicyModeOf(&o, nil).Enforces() {
		return nil, nil
	}

	policies, err := fd.listPolicies(ctx)
	for _, p := range policies {
		restricts := p.RestrictsGateways()
		if restricts[policy.Ingress] {
			lines = append(lines, p.String()+" will also restrict the clients of Gateways and Ingresses, "+
				"and close the UDP listeners that it does not open to all; "+
				"to admit all, allow fromEntities: [all] in a policy that selects reserved:ingress")
		}
		if restricts[policy.Egress] {
			lines = append(lines, p.String()+" will also restrict which backends Gateways and Ingresses reach; "+
				"to keep all, allow toEntities: [all] in a policy that selects reserved:ingress")
		}
	}
	return lines, err
}

// deniedProbes describes the rules that would fail the kubelet's probes or HTTP hooks after
// an upgrade from 0.6.0, which always admits a pod's own node.
func (fd Finder) deniedProbes(ctx context.Context, o options.Options) (lines []string, err error) {
	policies, err := fd.listPolicies(ctx)
	if err != nil {
		return nil, err
	}
	deniesHost := func(closure policy.Closure) bool { return closure.Closes == policy.ClosesOwnNode }
	if !slices.ContainsFunc(policy.NewlyDenied(policies), deniesHost) || !detect.PolicyModeOf(&o, nil).Enforces() {
		return nil, nil
	}
	if o.Mode == options.ModeChained {
		cilium, err := fd.detector.FindCilium(ctx)
		if err != nil || cilium != nil {
			return nil, err // Cilium enforces these rules, as before.
		}
	}

	namespaces, pods, err := fd.listPodsAndNamespaces(ctx)
	if err != nil {
		return nil, err
	}
	if policies, err = fd.withAPIServers(ctx, policies); err != nil {
		return nil, err
	}
	return probeDenials(o.ClusterName, policy.Enforced(policies), namespaces, pods), nil
}

// listPolicies returns the cluster's policies as agents parse them, invalid ones included.
func (fd Finder) listPolicies(ctx context.Context) (all []*policy.Policy, err error) {
	add := func(o rollback.Object) {
		text, _ := json.Marshal(o) // It was decoded from JSON.
		if d, err := policymanifest.Read("", text); err == nil && d.IsPolicy() {
			p, _ := policymanifest.Parse(&d)
			all = append(all, p)
		}
	}
	for _, k := range kinds.For(kinds.Policy) {
		if err := kube.Scan(ctx, fd.api, k, add); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// withAPIServers resolves the policies, with no other objects than the API servers' addresses.
func (fd Finder) withAPIServers(ctx context.Context, policies []*policy.Policy) (all []*policy.Policy, err error) {
	ofAPIServers := metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=kubernetes"}
	found, err := kube.List[discoveryv1.EndpointSlice](ctx, fd.api, metav1.NamespaceDefault, ofAPIServers)
	if err != nil {
		return nil, fmt.Errorf("the API server %s: list the endpoints of the Service default/kubernetes: %w", fd.api.Host, err)
	}

	var servers policy.Document
	for _, slice := range found {
		for _, endpoint := range slice.Endpoints {
			for _, text := range endpoint.Addresses {
				if a, err := netip.ParseAddr(text); err == nil {
					servers.Addresses = append(servers.Addresses, netip.PrefixFrom(a, a.BitLen()))
				}
			}
		}
	}

	find := func(r *policy.Reference) []policy.Document {
		if r != policymanifest.APIServer {
			return nil
		}
		return []policy.Document{servers}
	}
	for _, p := range policies {
		all = append(all, p.Resolve(p.Ref.Cluster, find))
	}
	return all, nil
}

// probeDenials names each rule that denies a probe, with the first such pod.
func probeDenials(
	cluster string, policies []*policy.Policy, namespaces map[string]map[string]string, pods []corev1.Pod,
) (lines []string) {
	reported := map[string]bool{}
	for i := range pods {
		pod := &pods[i]
		to, ok := podEnd(cluster, pod, namespaces)
		if !ok {
			continue
		}

		node := policy.End{Kind: policy.Host}
		for _, ip := range append(pod.Status.HostIPs, corev1.HostIP{IP: pod.Status.HostIP}) {
			a, _ := netip.ParseAddr(ip.IP) // No CIDR contains an invalid one.
			node.NodeAddresses = append(node.NodeAddresses, a)
		}

		for _, port := range kubeletPorts(pod) {
			probe := policy.Connection{From: node, To: to, Protocol: policy.TCP, Port: port}
			v := policy.Decide(policies, policy.Ingress, &probe)
			if v.Allowed || reported[v.By[0].String()] {
				continue
			}
			reported[v.By[0].String()] = true
			lines = append(lines, fmt.Sprintf("%s would deny the kubelet at port %d of the pod %s/%s; "+
				"leave out that port, or name the denied peers without host, kube-apiserver, cluster, cluster-mesh and all",
				v.By[0], port, pod.Namespace, pod.Name))
		}
	}
	return lines
}

// kubeletPorts returns the ports of a pod to which its node's kubelet connects.
func kubeletPorts(pod *corev1.Pod) (ports []uint16) {
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		for _, target := range kubeletTargets(&c) {
			i := slices.IndexFunc(c.Ports, func(p corev1.ContainerPort) bool { return p.Name == target.StrVal })
			if target.Type == intstr.String && i >= 0 {
				ports = append(ports, uint16(c.Ports[i].ContainerPort))
			} else if number := target.IntValue(); number > 0 {
				ports = append(ports, uint16(number))
			}
		}
	}
	return ports
}

// kubeletTargets leaves out the probes and hooks that name another host than the pod.
func kubeletTargets(c *corev1.Container) (targets []intstr.IntOrString) {
	addHTTP := func(get *corev1.HTTPGetAction) {
		if get != nil && get.Host == "" {
			targets = append(targets, get.Port)
		}
	}
	for _, probe := range []*corev1.Probe{c.StartupProbe, c.LivenessProbe, c.ReadinessProbe} {
		switch {
		case probe == nil:
		case probe.GRPC != nil:
			targets = append(targets, intstr.FromInt32(probe.GRPC.Port))
		case probe.TCPSocket != nil && probe.TCPSocket.Host == "":
			targets = append(targets, probe.TCPSocket.Port)
		default:
			addHTTP(probe.HTTPGet)
		}
	}

	if c.Lifecycle == nil {
		return targets
	}
	for _, hook := range []*corev1.LifecycleHandler{c.Lifecycle.PostStart, c.Lifecycle.PreStop} {
		if hook != nil {
			addHTTP(hook.HTTPGet)
		}
	}
	return targets
}
