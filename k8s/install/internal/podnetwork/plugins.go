package podnetwork

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// Labels of the nodes of AKS.
const (
	LabelAKS        = "kubernetes.azure.com/cluster"
	LabelAKSNetwork = "kubernetes.azure.com/podnetwork-type"
)

// The results of [Survey.Plugin] on which decisions depend.
const (
	Calico       = "Calico"
	Cilium       = "Cilium"
	AWSVPC       = "AWS VPC CNI"
	Azure        = "Azure CNI"
	AzureOverlay = "Azure CNI Overlay"
)

// Plugin returns the name of the CNI plugin that assigns the pods' addresses, or
// "" if it is not known. Calico is often only the policy engine of another.
func (s Survey) Plugin() string {
	switch {
	case len(s.Blocks) > 0:
		return Calico
	case s.Daemon("aws-node") != nil:
		return AWSVPC
	case s.Daemon("cilium") != nil, s.Daemon("anetd") != nil:
		return Cilium
	case slices.ContainsFunc(s.Nodes, func(n corev1.Node) bool { return n.Labels[LabelAKSNetwork] == "overlay" }):
		return AzureOverlay
	case s.HasNodeLabel(LabelAKS) && !s.HasNodeCIDRs():
		return Azure
	}
	for _, d := range s.Daemons {
		if name, known := Plugins[d.Name]; known && s.Daemon(d.Name) != nil {
			return name
		}
	}
	return ""
}

// HasNodeCIDRs reports whether any node has a pod CIDR.
func (s Survey) HasNodeCIDRs() bool {
	return slices.ContainsFunc(s.Nodes, func(n corev1.Node) bool { return len(n.Spec.PodCIDRs) > 0 })
}

// WhyByAddress explains why the Nodes' pod CIDRs do not locate the pods. It
// returns "" if they do.
func (s Survey) WhyByAddress() string {
	switch plugin := s.Plugin(); {
	case len(s.Blocks) > 0:
		return "Calico IPAM ignores the Nodes' pod CIDRs"
	case plugin == Cilium:
		return "Cilium can assign any address of a pod CIDR, or ignore the CIDR"
	case plugin == AWSVPC, plugin == Azure, plugin == AzureOverlay:
		return plugin + " does not use the Nodes' pod CIDRs"
	}
	return s.OutsideNodeCIDRs()
}

// OutsideNodeCIDRs returns evidence that pods are not in their Nodes' pod CIDRs,
// or "". Unlike a plugin's objects, it cannot be left over from a former setup.
func (s Survey) OutsideNodeCIDRs() string {
	if len(s.Nodes) > 0 && !s.HasNodeCIDRs() {
		return "the Nodes have no pod CIDRs"
	}
	if p, cidrs := s.StrayPod(); p != nil {
		return fmt.Sprintf("pod %s/%s has the address %s, which is outside the pod CIDRs of its node %s (%s)",
			p.Namespace, p.Name, p.Status.PodIP, p.Spec.NodeName, strings.Join(cidrs, ", "))
	}
	return ""
}

// CalicoBPF names the object that enables Calico's eBPF data plane, or returns "".
func (s Survey) CalicoBPF() string {
	for _, config := range s.FelixConfigs {
		if enabled, _, _ := unstructured.NestedBool(config.Object, "spec", "bpfEnabled"); enabled {
			return "FelixConfiguration " + config.GetName()
		}
	}
	if strings.EqualFold(Setting(s.Daemon("calico-node"), "FELIX_BPFENABLED"), "true") {
		return "the environment of calico-node"
	}
	return ""
}

// BypassWarnings describes the other plugins' policies that do not see traffic
// between clusters, which Causeway takes off the pod's veth before they do.
func BypassWarnings(s Survey) (warnings []string) {
	const instead = ": restrict it with Kubernetes NetworkPolicies, which Causeway enforces"
	if s.Daemon("aws-node") != nil {
		warnings = append(warnings,
			"VPC security groups and network ACLs see traffic between clusters only as a tunnel between nodes"+instead)
	}
	return warnings
}

// Plugins maps DaemonSet names to the CNI plugins that they reveal, even
// before the first pod runs.
var Plugins = map[string]string{
	"antrea-agent": "Antrea", "aws-node": "the AWS VPC CNI", "azure-cni": Azure, "calico-node": Calico,
	"canal": "Canal", "cilium": Cilium, "kindnet": "kindnet",
	"kube-flannel": "Flannel", "kube-flannel-ds": "Flannel", "kube-router": "kube-router",
	"ovnkube-node": "OVN-Kubernetes", "rke2-canal": "Canal", "weave-net": "Weave Net",
}
