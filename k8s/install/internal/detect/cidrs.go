package detect

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/internal/iprange"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
	"causeway/k8s/nodecidrs"
)

// CheckCIDRs rejects pod and Service CIDRs that the cluster contradicts. For
// installed ones it only warns, so that one odd node cannot block an upgrade.
//
// The pod CIDRs must cover every Node's CIDRs but not its IP. In a cluster that is routed by
// address, they must contain some running pod. The Service CIDRs must cover the API server's,
// and contain no node or pod.
func (det Detector) CheckCIDRs(ctx context.Context, has *options.Options, o options.Options, f *Findings) error {
	s, err := podnetwork.Take(ctx, det.api)
	if err != nil || len(s.Nodes) == 0 { // A manifest may be meant for another cluster.
		return err
	}
	f.Warnings = append(f.Warnings, AllocatorWarnings(s, o)...)
	s.Nodes = slices.DeleteFunc(s.Nodes, func(n corev1.Node) bool { return !chart.RunsAgent(o.Agent.Workload, &n) })
	actual := options.Options{Namespace: o.Namespace, Release: o.Release}
	if err := det.CIDRs(ctx, &actual); kube.FromServer(err) { // Flags override an invalid kubeadm-config.
		return err
	}
	if len(actual.ServiceCIDRs) == 0 {
		actual.ServiceCIDRs = det.apiServerIPs(ctx)
	}
	judge := func(flag string, cidrs []netip.Prefix, installed bool, problem string) {
		text := fmt.Sprintf("%s: %s", helmvalues.Setting(flag, commaList(cidrs)), problem)
		switch {
		case problem == "" || len(cidrs) == 0:
		case installed:
			f.Warnings = append(f.Warnings, text)
		default:
			err = errors.Join(err, errors.New(text))
		}
	}
	judge("pod-cidr", o.PodCIDRs, has != nil && slices.Equal(has.PodCIDRs, o.PodCIDRs), podCIDRProblem(s, o))
	judge("service-cidr", o.ServiceCIDRs, has != nil && slices.Equal(has.ServiceCIDRs, o.ServiceCIDRs),
		serviceCIDRProblem(s, o.ServiceCIDRs, actual.ServiceCIDRs))
	if p, ok := uncovered(actual.PodCIDRs, o.PodCIDRs); ok && err == nil && !o.RouteByAddress {
		judge("pod-cidr", o.PodCIDRs, true,
			fmt.Sprintf("does not contain kubeadm's pod subnet %s, so agents may fail on new nodes", p))
	}
	return err
}

// apiServerIPs returns the cluster IPs of the Service "kubernetes", if it is
// readable. Before Kubernetes 1.33, the setup Job may have no other evidence.
func (det Detector) apiServerIPs(ctx context.Context) (ips []netip.Prefix) {
	found, _ := kube.List[corev1.Service](ctx, det.api, metav1.NamespaceDefault,
		metav1.ListOptions{FieldSelector: "metadata.name=kubernetes"})
	for _, s := range found {
		if ip, err := netip.ParseAddr(s.Spec.ClusterIP); err == nil {
			ips = append(ips, netip.PrefixFrom(ip, ip.BitLen()))
		}
	}
	return ips
}

func podCIDRProblem(s podnetwork.Survey, o options.Options) string {
	advice := ": use the value of kube-controller-manager's --cluster-cidr"
	if o.NodeCIDRs.Allocate && !slices.ContainsFunc(AllocationNodes(s.Nodes), nodecidrs.Node.ByKubernetes) {
		advice = ": use CIDRs outside the nodes' network, and keep those from which Nodes have theirs"
	}
	if o.RouteByAddress { // Agents add missing CIDRs, and nodes may be inside them.
		inside := func(ip corev1.PodIP) bool { return podnetwork.Within(ip.IP, toStrings(o.PodCIDRs)) }
		if len(s.Pods) == 0 || slices.ContainsFunc(s.Pods, func(p corev1.Pod) bool {
			return inside(corev1.PodIP{IP: p.Status.PodIP}) || slices.ContainsFunc(p.Status.PodIPs, inside)
		}) {
			return ""
		}
		p := s.Pods[0]
		return fmt.Sprintf("contains no running pod (%s/%s has the IP %s): use the CNI plugin's pools or subnets",
			p.Namespace, p.Name, p.Status.PodIP)
	}
	for _, n := range s.Nodes {
		own, _ := ParsePrefixes(n.Spec.PodCIDRs) // The API server has validated them.
		if p, ok := uncovered(own, o.PodCIDRs); ok {
			return fmt.Sprintf("does not contain the pod CIDR %s of node %s, whose agent cannot start", p, n.Name) + advice
		}
	}
	return nodeInside(s, o.PodCIDRs, advice)
}

// serviceCIDRProblem accepts CIDRs that are wider than the actual ones, as for a
// cluster with more ServiceCIDR objects. actual may be empty, or one cluster IP.
func serviceCIDRProblem(s podnetwork.Survey, given, actual []netip.Prefix) string {
	const advice = ": use the value of kube-apiserver's --service-cluster-ip-range"
	_, missing := uncovered(actual, given)
	if missing || (len(actual) > 0 && !actual[0].IsSingleIP() && len(given) > len(actual)) {
		return "the cluster's Services use " + commaList(actual) + advice
	}
	for _, p := range s.Pods {
		if podnetwork.Within(p.Status.PodIP, toStrings(given)) {
			return fmt.Sprintf("contains the IP %s of pod %s/%s", p.Status.PodIP, p.Namespace, p.Name) + advice
		}
	}
	return nodeInside(s, given, advice)
}

// nodeInside checks each node's first InternalIP. Agents ignore the others if they
// are inside the cluster's CIDRs.
func nodeInside(s podnetwork.Survey, cidrs []netip.Prefix, advice string) string {
	for _, n := range s.Nodes {
		i := slices.IndexFunc(n.Status.Addresses, func(a corev1.NodeAddress) bool { return a.Type == corev1.NodeInternalIP })
		if i >= 0 && podnetwork.Within(n.Status.Addresses[i].Address, toStrings(cidrs)) {
			return fmt.Sprintf("contains the IP %s of node %s, whose agent cannot start",
				n.Status.Addresses[i].Address, n.Name) + advice
		}
	}
	return ""
}

// uncovered returns the first of parts that none of cidrs contains.
func uncovered(parts, cidrs []netip.Prefix) (netip.Prefix, bool) {
	for _, p := range parts {
		if !iprange.AnyContains(cidrs, p) {
			return p, true
		}
	}
	return netip.Prefix{}, false
}

func commaList(cidrs []netip.Prefix) string { return strings.Join(toStrings(cidrs), ",") }

func toStrings(prefixes []netip.Prefix) (out []string) {
	for _, p := range prefixes {
		out = append(out, p.String())
	}
	return out
}

// AllocationNodes converts Nodes for package nodecidrs.
func AllocationNodes(objects []corev1.Node) (nodes []nodecidrs.Node) {
	for i := range objects {
		nodes = append(nodes, nodecidrs.NodeOf(&objects[i]))
	}
	return nodes
}

// AllocatorWarnings compares the options with who has allocated the Nodes' CIDRs.
func AllocatorWarnings(s podnetwork.Survey, o options.Options) []string {
	for _, n := range AllocationNodes(s.Nodes) {
		switch {
		case o.NodeCIDRs.Allocate && n.ByKubernetes():
			return []string{fmt.Sprintf("%s has no effect, because %s has allocated the pod CIDR of node %s",
				helmvalues.Setting("allocate-node-cidrs", true), n.Allocator, n.Name)}
		case !o.NodeCIDRs.Allocate && o.Mode == options.ModeCNI && n.Allocator == nodecidrs.Name:
			return []string{fmt.Sprintf("Causeway has allocated the pod CIDR of node %s: without %s, "+
				"new nodes need one from Kubernetes", n.Name, helmvalues.Setting("allocate-node-cidrs", true))}
		}
	}
	return nil
}
