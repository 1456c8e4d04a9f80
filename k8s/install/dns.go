package install

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"
)

// DNSName names the objects of the DNS server for clusterset.local.
const DNSName = "causeway-dns"

const (
	dnsComponent = "dns"
	// dnsPort needs no privileges. The Service maps port 53 to it.
	dnsPort = 1053
)

// ClustersetDNS configures a DNS server for clusterset.local, to which cluster
// DNS forwards the zone. It is not part of the controller, which uses the host
// network and holds the CA.
type ClustersetDNS struct {
	Enabled bool `json:"enabled,omitempty"`
	// ClusterIP is the Service's address. If it is empty, Kubernetes picks one.
	ClusterIP string `json:"clusterIP,omitempty"`
}

func (o *Options) checkDNS() error {
	text := o.ClustersetDNS.ClusterIP
	if text == "" {
		return nil
	}
	if !o.ClustersetDNS.Enabled {
		return errors.New("--clusterset-dns-ip requires --clusterset-dns")
	}
	ip, err := netip.ParseAddr(text)
	if err != nil || !slices.ContainsFunc(o.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) }) {
		return fmt.Errorf("--clusterset-dns-ip %q: must be an address in the Service CIDRs %v", text, o.ServiceCIDRs)
	}
	return nil
}

func (o *Options) dnsObjects() []runtime.Object {
	if !o.ClustersetDNS.Enabled {
		return nil
	}
	return o.values().dnsObjects(o.ClustersetDNS.ClusterIP)
}

func (v values) dnsObjects(clusterIP string) []runtime.Object {
	return []runtime.Object{
		v.serviceAccount(DNSName, dnsComponent),
		&rbacv1.ClusterRole{ObjectMeta: v.clusterMeta(DNSName, dnsComponent), Rules: []rbacv1.PolicyRule{
			rule(v1beta1.GroupName, []string{v1beta1.ServiceImportPluralName}, "list", "watch"),
			rule("discovery.k8s.io", []string{"endpointslices"}, "list", "watch"),
			named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch"),
				v1beta1.ServiceImportPluralName+"."+v1beta1.GroupName),
		}},
		&rbacv1.ClusterRoleBinding{
			ObjectMeta: v.clusterMeta(DNSName, dnsComponent),
			RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: DNSName},
			Subjects:   []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: DNSName, Namespace: v.namespace}},
		},
		&corev1.Service{ObjectMeta: v.meta(DNSName, dnsComponent), Spec: corev1.ServiceSpec{
			ClusterIP: clusterIP, Selector: selector(dnsComponent),
			Ports: []corev1.ServicePort{
				{Name: "dns", Port: 53, Protocol: corev1.ProtocolUDP, TargetPort: intstr.FromString("dns")},
				{Name: "dns-tcp", Port: 53, Protocol: corev1.ProtocolTCP, TargetPort: intstr.FromString("dns-tcp")},
			},
		}},
		v.budget(DNSName, dnsComponent), v.dnsServer(),
	}
}

func (v values) dnsServer() *appsv1.Deployment {
	pod := v.unprivilegedPod(dnsComponent, []string{"dns", fmt.Sprintf("--listen=:%d", dnsPort)})
	// It is an ordinary pod, which has to leave a node that is not ready.
	pod.ServiceAccountName = DNSName
	pod.HostNetwork = false
	pod.Tolerations = nil
	pod.DNSPolicy = corev1.DNSClusterFirst // Its search list has the cluster's domain.
	pod.PriorityClassName = clusterCritical
	pods := &metav1.LabelSelector{MatchLabels: selector(dnsComponent)}
	pod.TopologySpreadConstraints = []corev1.TopologySpreadConstraint{
		{MaxSkew: 1, TopologyKey: corev1.LabelHostname, WhenUnsatisfiable: corev1.ScheduleAnyway, LabelSelector: pods},
	}
	c := &pod.Containers[0]
	c.Env = nil // the nodes' address for the API server may be a loopback address
	c.Ports = []corev1.ContainerPort{
		{Name: "dns", ContainerPort: dnsPort, Protocol: corev1.ProtocolUDP},
		{Name: "dns-tcp", ContainerPort: dnsPort, Protocol: corev1.ProtocolTCP},
	}
	c.ReadinessProbe = &corev1.Probe{
		TCPSocket:     &corev1.TCPSocketAction{Port: intstr.FromInt32(dnsPort)},
		PeriodSeconds: 5, TimeoutSeconds: 5,
	}
	v.customize(dnsComponent, &pod)
	return &appsv1.Deployment{
		ObjectMeta: v.meta(DNSName, dnsComponent),
		Spec: appsv1.DeploymentSpec{
			Replicas: new(int32(2)), Selector: pods,
			Strategy: appsv1.DeploymentStrategy{Type: appsv1.RollingUpdateDeploymentStrategyType},
			Template: corev1.PodTemplateSpec{ObjectMeta: v.podMeta(dnsComponent, nil), Spec: pod},
		},
	}
}

func (v values) dnsPart() chartPart {
	return chartPart{"(.Values.clustersetDNS).enabled", v.dnsObjects("x-dnsIP-x")}
}

func dnsReplacement() replacement {
	return replacement{regexp.MustCompile(`(?m)^( *)clusterIP: x-dnsIP-x$`),
		"${1}{{- with .Values.clustersetDNS.clusterIP }}\n${1}clusterIP: {{ . | quote }}\n${1}{{- end }}"}
}
