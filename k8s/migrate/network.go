package migrate

import (
	"encoding/json"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/version"
)

func checkNodes(c *check) {
	for _, o := range c.all("Node") {
		var n corev1.Node
		if !c.decode(o, &n) {
			continue
		}
		if why := c.options.UnsupportedNode; why != nil && why(&n) != "" {
			c.both(differs, o.subject(), "It gets no agent ("+why(&n)+"), so its pods stay outside the mesh")
			continue
		}
		c.nodes = append(c.nodes, n)
		kernel := n.Status.NodeInfo.KernelVersion
		switch v := parseVersion(kernel); {
		case v == nil || v.AtLeast(version.MajorMinor(6, 1)):
		case !strings.Contains(kernel, ".el9"),
			parseVersion(strings.Replace(kernel, "-", ".", 1)).LessThan(version.MustParseGeneric("5.14.0.570")):
			c.both(blocked, o.subject(), "The agent does not start on Linux "+kernel+": upgrade to 6.1 or RHEL 9.6. "+
				`If the kernel has backports, run "clustermesh prepare-node --check" on the node`)
		default:
			c.both(works, o.subject(), "Linux "+kernel+" is untested: the agent probes its BPF features at startup")
		}
	}
	if len(c.nodes) == 0 {
		c.Notes = append(c.Notes, "The input has no Nodes, so their kernels and pod CIDRs were not checked")
	}
}

// otherPlugin returns the setting because of which another CNI plugin would have to
// provide the pod network, or "".
func (c *check) otherPlugin() string {
	switch {
	case slices.Contains([]string{"eni", "azure", "alibabacloud", "delegated-plugin"}, c.cilium.Get("ipam")):
		return "ipam"
	case c.cilium.Given("cni-chaining-target"):
		return "cni-chaining-target"
	case c.cilium.Changed("cni-chaining-mode") && c.cilium.Get("cni-chaining-mode") != "portmap":
		return "cni-chaining-mode"
	}
	return ""
}

func (c *check) replacesKubeProxy() bool {
	return slices.Contains([]string{"true", "strict"}, c.cilium.Get("kube-proxy-replacement"))
}

// mayLackKubeProxy also counts the modes in which Cilium replaces some or all of it.
func (c *check) mayLackKubeProxy() bool {
	return c.replacesKubeProxy() || slices.Contains([]string{"partial", "probe"}, c.cilium.Get("kube-proxy-replacement")) ||
		c.cilium.On("enable-node-port")
}

// kubeProxySetting returns the setting that makes mayLackKubeProxy true.
func (c *check) kubeProxySetting() subject {
	if !c.cilium.Changed("kube-proxy-replacement") {
		return c.setting("enable-node-port")
	}
	return c.setting("kube-proxy-replacement")
}

func checkPodNetwork(c *check) {
	if c.cilium.On("enable-wireguard") && c.cilium.On("encrypt-node") {
		c.Replace.add(exposed, c.setting("encrypt-node"), "Causeway encrypts pods' traffic, but not that between nodes' own IPs")
	}
	if id := c.otherPlugin(); id != "" {
		c.Replace.add(differs, c.setting(id), "Causeway runs in chained mode, and the cloud's or another CNI plugin "+
			"must provide the pod network")
		if c.mayLackKubeProxy() {
			c.Replace.add(differs, c.kubeProxySetting(), "Chained mode needs kube-proxy")
		}
		return
	}
	if pools, ipam := c.all(kindPodPool), c.cilium.Get("ipam"); ipam == "crd" || (ipam == "multi-pool" && len(pools) != 1) {
		const message = "Causeway has one pod CIDR for each node and IP family, and no other pools"
		c.Replace.add(blocked, c.setting("ipam"), message)
		for _, o := range pools {
			c.Replace.add(blocked, o.subject(), message)
		}
	}
}

// annotated returns the pods and workloads with one of some pod annotations.
func (c *check) annotated(keys ...string) []*object {
	return slices.DeleteFunc(c.all(), func(o *object) bool {
		pod := object{Metadata: o.Metadata}
		if o.Kind != "Pod" {
			pod = object{}
			_ = json.Unmarshal(o.Pod(), &pod) // Other kinds have no pod.
		}
		return !slices.ContainsFunc(keys, func(key string) bool {
			return pod.Metadata.Annotations[key] != "" && pod.Metadata.Annotations[key] != "false"
		})
	})
}

// checkFeatures reports the objects that use a feature without an equivalent.
func checkFeatures(c *check) {
	block := func(message string, users []*object) {
		for _, o := range users {
			c.Replace.add(blocked, o.subject(), message)
		}
	}
	lacksEgressGateway(c)
	block("Causeway does not limit pods' bandwidth", c.inUse("enable-bandwidth-manager",
		c.annotated("kubernetes.io/egress-bandwidth", "kubernetes.io/ingress-bandwidth")))
	block("Causeway has no datapath plugins", c.inUse("enable-datapath-plugins", c.all(kindPlugin)))
	for _, key := range []string{
		"cni.cilium.io/mac-address", "config.cilium.io/disable-source-ip-verification", "network.cilium.io/fib-table-id",
	} {
		block("Causeway does not implement the annotation "+key, c.annotated(key))
	}
}
