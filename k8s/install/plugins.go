package install

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

const (
	labelAKS        = "kubernetes.azure.com/cluster"
	labelAKSNetwork = "kubernetes.azure.com/podnetwork-type"
)

// plugin returns the name of the CNI plugin that assigns the pods' addresses, or
// "" if it is not known. Calico is often only the policy engine of another.
func (s survey) plugin() string {
	switch {
	case len(s.blocks) > 0:
		return "Calico"
	case s.daemon("aws-node") != nil:
		return "AWS VPC CNI"
	case s.daemon("cilium") != nil, s.daemon("anetd") != nil:
		return "Cilium"
	case slices.ContainsFunc(s.nodes, func(n corev1.Node) bool { return n.Labels[labelAKSNetwork] == "overlay" }):
		return "Azure CNI Overlay"
	case s.hasNodeLabel(labelAKS) && !s.hasNodeCIDRs():
		return "Azure CNI"
	}
	for _, d := range s.daemons {
		if name, known := networks[d.Name]; known && s.daemon(d.Name) != nil {
			return name
		}
	}
	return ""
}

func (s survey) hasNodeCIDRs() bool {
	return slices.ContainsFunc(s.nodes, func(n corev1.Node) bool { return len(n.Spec.PodCIDRs) > 0 })
}

// whyByAddress explains why the Nodes' pod CIDRs do not locate the pods. It
// returns "" if they do.
func (s survey) whyByAddress() string {
	switch plugin := s.plugin(); {
	case len(s.blocks) > 0:
		return "Calico IPAM ignores the Nodes' pod CIDRs"
	case plugin == "Cilium":
		return "Cilium can assign any address of a pod CIDR, or ignore the CIDR"
	case plugin == "AWS VPC CNI", strings.HasPrefix(plugin, "Azure CNI"):
		return plugin + " does not use the Nodes' pod CIDRs"
	}
	return s.outsideNodeCIDRs()
}

// outsideNodeCIDRs returns evidence that pods are not in their Nodes' pod CIDRs,
// or "". Unlike a plugin's objects, it cannot be left over from a former setup.
func (s survey) outsideNodeCIDRs() string {
	if len(s.nodes) > 0 && !s.hasNodeCIDRs() {
		return "the Nodes have no pod CIDRs"
	}
	if p, cidrs := s.strayPod(); p != nil {
		return fmt.Sprintf("pod %s/%s has the address %s, which is outside the pod CIDRs of its node %s (%s)",
			p.Namespace, p.Name, p.Status.PodIP, p.Spec.NodeName, strings.Join(cidrs, ", "))
	}
	return ""
}

// calicoBPF names the object that enables Calico's eBPF data plane, or returns "".
func (s survey) calicoBPF() string {
	for _, config := range s.felixConfigs {
		if enabled, _, _ := unstructured.NestedBool(config.Object, "spec", "bpfEnabled"); enabled {
			return "FelixConfiguration " + config.GetName()
		}
	}
	if strings.EqualFold(setting(s.daemon("calico-node"), "FELIX_BPFENABLED"), "true") {
		return "the environment of calico-node"
	}
	return ""
}

// bypassWarnings describes the other plugins' policies that do not see traffic
// between clusters, which Causeway takes off the pod's veth before they do.
func (det detector) bypassWarnings(ctx context.Context, s survey) (warnings []string) {
	const instead = ": restrict it with Kubernetes NetworkPolicies, which Causeway enforces"
	if s.daemon("calico-node") != nil || s.daemon("canal") != nil || s.daemon("rke2-canal") != nil || len(s.pools) > 0 {
		warnings = append(warnings,
			"traffic between clusters bypasses Calico's GlobalNetworkPolicies and its own NetworkPolicies"+
				det.example(ctx, "crd.projectcalico.org/v1", "GlobalNetworkPolicy", "NetworkPolicy")+instead)
	}
	if aws := s.daemon("aws-node"); aws != nil {
		warnings = append(warnings,
			"VPC security groups and network ACLs see traffic between clusters only as a tunnel between nodes"+instead)
		if example := det.example(ctx, "vpcresources.k8s.aws/v1beta1", "SecurityGroupPolicy"); example != "" ||
			setting(aws, "ENABLE_POD_ENI") == "true" {
			warnings = append(warnings, "traffic between clusters bypasses security groups for pods"+example+instead)
		}
		if setting(aws, "--enable-network-policy") == "true" {
			warnings = append(warnings, "traffic between clusters bypasses the AWS network policy agent, "+
				"including its strict mode and AWS's own policy kinds"+instead)
		}
	}
	if s.daemon("azure-npm") != nil {
		warnings = append(warnings, "traffic between clusters bypasses Azure Network Policy Manager"+instead)
	}
	if s.daemon("antrea-agent") != nil {
		warnings = append(warnings, "traffic between clusters bypasses Antrea's own policy kinds"+instead)
	}
	return warnings
}

// example returns " (such as KIND NAME)" for an object of one of the kinds, or
// "". It only illustrates a warning, so it ignores errors.
func (det detector) example(ctx context.Context, apiVersion string, kinds ...string) string {
	for _, kind := range kinds {
		if found, _ := det.api.listOptional(ctx, apiVersion, kind, 1); len(found) > 0 {
			return fmt.Sprintf(" (such as %s %s)",
				kind, strings.TrimPrefix(found[0].GetNamespace()+"/"+found[0].GetName(), "/"))
		}
	}
	return ""
}
