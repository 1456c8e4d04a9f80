package probes

import (
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/k8s/install"
	"causeway/lb"
	"causeway/observe/diagnose/connectivity"
	"causeway/observe/diagnose/connectivity/probe"
)

const (
	containerName = "probe"
	accountName   = "probe"
	probeUID      = 65532

	// labelCluster holds the pod's cluster, and labelRole one of roles.
	labelCluster = "probe-cluster"
	labelRole    = "probe"
	// policyCluster selects clusters in a policy.
	policyCluster = "io.cilium.k8s.policy.cluster"
)

// roles distinguish a cluster's two pods. Policies allow the first.
var roles = [2]string{"a", "b"}

// pod meets the "restricted" Pod Security level.
func (c *Cluster) pod(role, image string, nodes []corev1.Node) *corev1.Pod {
	name := c.plan.Cluster + "-" + role
	id := new(int64(probeUID))
	pod := &corev1.Pod{
		Name: name, Labels: map[string]string{labelCluster: c.plan.Cluster, labelRole: role},
		Spec: corev1.PodSpec{
			Hostname: name, Subdomain: c.exported(),
			ServiceAccountName: accountName, AutomountServiceAccountToken: new(false), EnableServiceLinks: new(false),
			RestartPolicy: corev1.RestartPolicyNever, TerminationGracePeriodSeconds: new(int64(1)),
			Affinity: onOneOf(nodes), Tolerations: tolerations(nodes...),
			SecurityContext: &corev1.PodSecurityContext{
				RunAsNonRoot: new(true), RunAsUser: id, RunAsGroup: id,
				SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
			},
			Containers: []corev1.Container{{
				Name: containerName, Image: image, ImagePullPolicy: install.PullPolicy(image),
				Command: []string{install.Program},
				Args:    []string{"connectivity", "serve", c.plan.Namespace + "/" + name},
				ReadinessProbe: &corev1.Probe{
					TCPSocket:     &corev1.TCPSocketAction{Port: intstr.FromInt32(probe.Port)},
					PeriodSeconds: 1, TimeoutSeconds: 5, FailureThreshold: 30,
				},
				SecurityContext: &corev1.SecurityContext{
					AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: new(true),
					Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
				},
				Resources: corev1.ResourceRequirements{
					Requests: corev1.ResourceList{
						corev1.ResourceCPU:    resource.MustParse("10m"),
						corev1.ResourceMemory: resource.MustParse("32Mi"),
					},
					Limits: corev1.ResourceList{
						corev1.ResourceCPU: resource.MustParse("1"), corev1.ResourceMemory: resource.MustParse("256Mi"),
					},
				},
				TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
			}},
		},
	}
	if seconds := int64(c.Lifetime.Seconds()); seconds > 0 && !c.plan.Keep {
		pod.Spec.ActiveDeadlineSeconds = &seconds
	}
	return pod
}

// exported names the Service under which the pods have host names, if any.
func (c *Cluster) exported() string {
	for _, s := range c.plan.Services {
		if s.Exported {
			return s.Name
		}
	}
	return ""
}

func service(s connectivity.Service) *corev1.Service {
	o := &corev1.Service{
		Name: s.Name, Annotations: map[string]string{},
		Spec: corev1.ServiceSpec{
			Selector:       map[string]string{labelCluster: s.Of},
			IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack),
			Ports:          []corev1.ServicePort{{Name: "http", Port: probe.Port}},
		},
	}
	if s.Global {
		o.Annotations[lb.AnnotationGlobal] = "true"
	}
	if s.Headless {
		o.Spec.ClusterIP = corev1.ClusterIPNone
	}
	if s.L7 {
		o.Annotations["service.cilium.io/lb-l7"] = "enabled"
	} else {
		o.Spec.Ports = append(o.Spec.Ports, corev1.ServicePort{
			Name: "udp", Port: probe.Port, Protocol: corev1.ProtocolUDP,
		})
	}
	return o
}

// policy is a NetworkPolicy, because every cluster has that kind. A primary CNI
// plugin that also enforces it finds no rule that restricts the other checks.
func policy(peers []string) *networkingv1.NetworkPolicy {
	port := func(protocol corev1.Protocol, number int32) networkingv1.NetworkPolicyPort {
		return networkingv1.NetworkPolicyPort{Protocol: &protocol, Port: new(intstr.FromInt32(number))}
	}
	tcp := func(number int32) []networkingv1.NetworkPolicyPort {
		return []networkingv1.NetworkPolicyPort{port(corev1.ProtocolTCP, number)}
	}
	open := func(other int32) []networkingv1.NetworkPolicyPort {
		return append(tcp(other), port(corev1.ProtocolTCP, probe.Port), port(corev1.ProtocolUDP, probe.Port))
	}
	allowed := []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{
		MatchLabels: map[string]string{labelRole: roles[0]},
		MatchExpressions: []metav1.LabelSelectorRequirement{
			{Key: policyCluster, Operator: metav1.LabelSelectorOpIn, Values: peers},
		},
	}}}
	return &networkingv1.NetworkPolicy{
		Name: connectivity.PolicyName,
		Spec: networkingv1.NetworkPolicySpec{
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
			Ingress: []networkingv1.NetworkPolicyIngressRule{
				{Ports: open(probe.EgressPort)}, {From: allowed, Ports: tcp(probe.IngressPort)},
			},
			Egress: []networkingv1.NetworkPolicyEgressRule{
				{Ports: append(open(probe.IngressPort), port(corev1.ProtocolUDP, 53), port(corev1.ProtocolTCP, 53))},
				{To: allowed, Ports: tcp(probe.EgressPort)},
			},
		},
	}
}

const openName = "probe-open"

// openPolicy allows the ports of policy for every peer.
func openPolicy(peers []string) *networkingv1.NetworkPolicy {
	p := policy(peers)
	p.Name = openName
	p.Spec.Ingress[1].From = nil
	p.Spec.Egress[1].To = nil
	return p
}
