package k8s

import corev1 "k8s.io/api/core/v1"

// VirtualNodes are labels of Nodes that have no kernel to run an agent on.
var VirtualNodes = []struct{ Label, Value, What string }{
	{"eks.amazonaws.com/compute-type", "fargate", "AWS Fargate"},
	{"type", "virtual-kubelet", "a virtual kubelet"},
}

// Windows is the result of UnsupportedNode for a Windows node.
const Windows = "Windows"

// UnsupportedNode returns a node's platform if it cannot run an agent, and ""
// otherwise.
func UnsupportedNode(n *corev1.Node) string {
	for _, v := range VirtualNodes {
		if n.Labels[v.Label] == v.Value {
			return v.What
		}
	}
	if n.Labels[corev1.LabelOSStable] == "windows" {
		return Windows
	}
	return ""
}

// ExcludedFromLoadBalancers reports whether a node has Kubernetes' exclusion
// label. Its value does not matter.
func ExcludedFromLoadBalancers(n *corev1.Node) bool {
	_, excluded := n.Labels[corev1.LabelNodeExcludeBalancers]
	return excluded
}
