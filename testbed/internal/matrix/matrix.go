// Package matrix lists the features that are checked in every mode, and the
// cells that are unsupported. TestKubernetesMatrix in testbed/e2e runs each cell,
// and docs/use/support.md is generated from its recorded results, so the manual
// cannot claim a cell that has not passed.
package matrix

import "slices"

//go:generate go test -run ^TestSupportPage$ . -update

// Check is a row: a feature as a user tries it.
type Check struct {
	Name string
	// Feature and Proof are Markdown for the manual. Proof says what must happen.
	Feature, Proof string
}

// Mode is a column: a way to run two clusters.
type Mode struct {
	Name string
	// Description is Markdown for the manual.
	Description string
}

// Gap is an unsupported check in some modes.
type Gap struct {
	Check string
	Modes []string
	// Reason is Markdown for the manual.
	Reason string
	// Message is part of the output that a user who tries it must get.
	Message string
}

// Checks run in this order. The last one kills a cluster.
var Checks = []Check{
	{"pods", "Pod to pod", "Each backend responds at its own pod IP, and the one in the other cluster reaches the " +
		"client's. Where pod CIDRs overlap, as also with `cilium`, they use alias IPs between clusters"},
	{"l4", "[Global Service](annotations.md)", "Connections to the cluster IP reach all backends"},
	{"l7", "[L7 load balancing](l7.md)",
		"The requests of one connection reach all backends, also of a Service that is not global, except beside Cilium"},
	{"mesh-route", "[Mesh route](gateway.md#routes-inside-the-mesh)",
		"An HTTPRoute on a Service, global or not, selects each backend by path, on one connection"},
	{"gateway", "[Gateway](gateway.md)", "An external host reaches each backend by path, through each node"},
	{"packets", "[Cluster IPs in packets](services.md#sandboxes-and-routers)",
		"A client whose sockets the node cannot see reaches all backends, at L4 and at L7"},
	{"node-port", "[Node port](services.md)", "An external host reaches all backends through each node"},
	{"l7-external", "[L7 at a node port](l7.md#external-clients)",
		"The requests of one external connection reach all backends"},
	{"access-control", "[Access control on a Service](l7.md#access-controls)",
		"Another cluster's pod and gateway are rejected until it requires a password too. The pods refuse " +
			"other Services and direct clients, except their node and a listed one. On Kubernetes, source ranges reject an external host at each node port, and one of two pods"},
	{"udp-listener", "[UDP listener](gateway.md)", "An external host and a pod get each backend's echo"},
	{"sidecar", "[Sidecar](services.md#sidecars)",
		"A proxy behind an nftables redirect reads the cluster IP from `SO_ORIGINAL_DST`, and reaches all backends"},
	{"local-redirect", "[Local redirect](services.md#local-redirects)",
		"A Service and an address lead to a pod on the node, except for that pod itself"},
	{"allow", "[Policy that allows](policy.md)", "Egress and ingress rules admit the selected pods, and no others"},
	{"deny", "[Policy that denies](policy.md)", "Egress and ingress deny rules block the selected pods, and no others"},
	{"authentication", "[Authentication](policy.md#authentication)",
		"A rule that requires it admits the selected pod, directly and through a Service, and no other"},
	{"fqdn", "[FQDN rules](policy.md#dns-fqdn-and-http-rules)",
		"An external host is reachable only after its name was resolved, with each backend as the DNS server"},
	{"tls-inspection", "[TLS inspection](policy.md#tls-inspection)",
		"HTTP rules apply inside HTTPS to each backend and to an external host"},
	{"svid", "[Workload identity](workload-identity.md)",
		"Pods get SVIDs, in chained modes from a Unix socket, and verify each other's with mTLS"},
	{"flows", "[Flows](flows.md)", "`observe` names both pods and their nodes, in each cluster that has an end"},
	{"external", "[External backend](share.md#external-backends)",
		"The peer reaches a machine in a manual EndpointSlice by TCP, UDP and at L7, and none of its other ports"},
	{"expose", "[Exposed host port](hosts.md#servers-on-hosts)",
		"Both clusters reach a host's server, the peer also at L7, and no other port at its endpoint's IP"},
	{"boundary", "[Boundary](failover.md#boundaries)",
		"Only the admitted cluster's backends respond, against the affinity, at L4 and at L7"},
	{"scope", "[Scope](scopes.md)",
		"The peer reaches only exported pods. Hidden clients get only local backends, as do all outside the import"},
	{"global-dns", "[Global DNS](load-balancers.md#global-dns)",
		"Each node of one cluster answers with the other's Gateway, and with its own while the other is drained"},
	{"failover", "[Failover](failover.md)",
		"When the preferred cluster dies, the remaining backends take over, and global DNS stops naming it"},
}

// Modes apply to both clusters.
var Modes = []Mode{
	{"kubeadm", "CNI mode on real nodes: kubeadm, containerd and kube-proxy with iptables. Both clusters have the " +
		"same CIDRs, and every node has a pod on host ports 80 and 443"},
	{"ptp", "The same nodes, chained after `ptp`, `portmap` and `bandwidth`, which is like kind's network"},
	{"flannel", "The same nodes, chained after `flanneld` with VXLAN. A script calls `bridge` in place of its CNI plugin"},
	{"cni", "Causeway is the [CNI plugin](cni.md)"},
	{"cni-k8s", "The same on Kubernetes, without kube-proxy"},
	{"chained", "[Chained](cni.md#chained-mode) after `bridge` and `host-local`, on Kubernetes with kube-proxy. " +
		"This plugin masquerades between nodes, which hides the client from " +
		"the backend's flow records, and from its [allow rules](policy.md#chained-mode) unless it has a deny rule too. " +
		"Those two are not checked on that path"},
	{"encrypted", "The same with [encryption within the cluster](security.md#chained-mode)"},
	{"aws", "Chained after the AWS VPC CNI with a fake ipamd, on Kubernetes with kube-proxy, " +
		"and [routed by address](cni.md#routed-by-address), with `--pod-cidr`"},
	{"azure", "Chained after a model of Azure CNI with a node subnet, and routed by address"},
	{"calico", "Chained after a model of Calico with its own IPAM and VXLAN, and routed by address"},
	{"cilium", "[Alongside Cilium](cilium.md#running-alongside-cilium) with its defaults, on Kubernetes"},
	{"overlap", "CNI mode with [the same pod and Service CIDRs](networks.md#overlapping-cidrs) in both clusters"},
	{"ipv6", "CNI mode with IPv6 nodes. The checks use IPv6 pod IPs and Services"},
	{"transit", "CNI mode [behind NAT](networks.md#clusters-behind-nat): one cluster has a load balancer, and the other only dials out"},
	{"250ms", "CNI mode with a round-trip time of 250 ms between the clusters"},
	{"aged", "CNI mode with BPF masquerading and small connection tables, which finished connections have filled"},
	{"native", "CNI mode with [native routing](cni.md#native-routing), and encryption between the clusters. A fourth " +
		"backend is on a third node, whose untunneled pod traffic the network drops"},
	{"native-k8s", "Native routing between two nodes on Kubernetes, without kube-proxy"},
}

var (
	onKubernetes = []string{"kubeadm", "ptp", "flannel", "cni-k8s", "chained", "encrypted", "aws", "cilium", "native-k8s"}

	// modelled modes do not run the primary plugin itself.
	modelled = []string{"azure", "calico"}
)

// IsTested reports whether a check runs in a mode.
func IsTested(check, mode string) bool {
	kubernetes := slices.Contains(onKubernetes, mode)
	switch check {
	case "node-port", "l7-external", "sidecar":
		return kubernetes
	case "local-redirect": // Cilium has its own.
		return kubernetes && mode != "cilium"
	case "access-control", "external": // Cilium may serve such Services itself.
		return mode != "cilium"
	case "expose": // Hosts have neither Kubernetes nor another CNI plugin.
		return !kubernetes && !slices.Contains(modelled, mode)
	}
	return true
}

// Gaps lists the unsupported cells. All others must pass.
var Gaps = []Gap{
	{
		Check: "fqdn", Modes: []string{"cilium"}, Message: leftToCilium,
		Reason: "Cilium enforces its own policy kinds on traffic to external hosts, so FQDN rules are up to Cilium. " +
			"`clustermesh policy status` shows a warning.",
	},
	{
		Check: "authentication", Modes: []string{"cilium"}, Message: leftToCilium,
		Reason: "Cilium enforces its own policy kinds within the cluster, so authentication there is up to Cilium. " +
			"`clustermesh policy status` shows a warning.",
	},
	{
		Check: "tls-inspection", Modes: []string{"cilium"}, Message: leftToCilium,
		Reason: "Cilium enforces its own policy kinds within the cluster and to external hosts, " +
			"so Causeway does not inspect that traffic. `clustermesh policy status` shows a warning.",
	},
	{
		Check: "authentication", Modes: []string{"native", "native-k8s"}, Message: "it requires authentication, but",
		Reason: "Authentication needs WireGuard, so such a rule drops the traffic between the cluster's own nodes. " +
			"It works within a node and between clusters. `clustermesh policy status` shows a warning.",
	},
}

const leftToCilium = "restricted only if the primary CNI plugin enforces CiliumNetworkPolicy"

// GapAt returns the index in Gaps of an unsupported cell, or -1.
func GapAt(check, mode string) int {
	return slices.IndexFunc(Gaps, func(g Gap) bool { return g.Check == check && slices.Contains(g.Modes, mode) })
}
