package migrate

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// Each rule in this file stands for one feature that Causeway lacks.

func lacksNodeConversion(c *check) {
	c.Replace.add(works, subject{name: "CNI plugin"}, "Nodes cannot be converted one by one, so this plan is for a new cluster")
}

func lacksNodeCIDRs(c *check) {
	const (
		needs = "Causeway needs each Node's spec.podCIDRs"
		fix   = ": run kube-controller-manager with --allocate-node-cidrs and --cluster-cidr"
	)
	i := slices.IndexFunc(c.nodes, func(n corev1.Node) bool { return n.Spec.PodCIDR == "" && len(n.Spec.PodCIDRs) == 0 })
	switch {
	case c.cilium.On("aksbyocni.enabled"):
		c.Replace.add(blocked, c.setting("aksbyocni.enabled"), needs+", which AKS does not assign: use Azure CNI and chained mode")
	case c.cilium.Get("ipam") == "kubernetes":
	case i >= 0:
		c.Replace.add(blocked, c.setting("ipam"), needs+", which "+c.nodes[i].Name+" lacks"+fix)
	case len(c.nodes) == 0:
		c.Replace.add(differs, c.setting("ipam"), needs+", and allocates none itself"+fix)
	default:
		c.Replace.add(works, c.setting("ipam"), "Pods get their IPs from the Nodes' spec.podCIDRs instead")
	}
}

func lacksNativeRouting(c *check) {
	c.Replace.add(differs, c.setting("routing-mode"), "Causeway has no native routing. It tunnels between nodes, "+
		"which lowers the pods' MTU and costs CPU")
}

func lacksDSR(c *check, of subject) {
	c.Replace.add(differs, of, "Causeway has no DSR. For backends to see the client's IP, set externalTrafficPolicy: Local")
}

func lacksEgressGateway(c *check) {
	for _, o := range c.inUse("enable-egress-gateway", c.all(kindEgress)) {
		c.Replace.add(blocked, o.subject(), "Causeway has no egress gateway, so the traffic would leave from each pod's node")
	}
}
