package detect

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// PlanUnknownPods lets encryption all drop packets to the unknown addresses in the pod
// CIDRs, and rejects it if those may be other machines'. The agents would reject it too,
// so skipChecks only accepts running pods outside the CIDRs.
func (det Detector) PlanUnknownPods(ctx context.Context, o *options.Options, skipChecks bool, f *Findings) error {
	if !o.EncryptsPods() || !o.RouteByAddress {
		return nil
	}

	s, err := podnetwork.Take(ctx, det.api)
	if err != nil {
		return err
	}
	s.Nodes = slices.DeleteFunc(s.Nodes, func(n corev1.Node) bool { return !chart.RunsAgent(o.Agent.Workload, &n) })
	if skipChecks {
		s.Pods = nil
	}
	if why := whyNotClosed(s, o.PodCIDRs); why != "" {
		return errUnknownPods(why)
	}
	if o.ExclusivePodCIDRs {
		return nil
	}

	pools, err := det.podOnlyRanges(ctx, s, *o)
	if err != nil {
		return err
	}
	if cidr, shared := uncovered(o.PodCIDRs, pools); shared {
		return errUnknownPods(fmt.Sprintf("the pod CIDR %s may contain other machines", cidr))
	}

	o.ExclusivePodCIDRs = true
	f.Note("only pods are in %s, so packets to unknown addresses there are dropped", commaList(o.PodCIDRs))
	return nil
}

func errUnknownPods(why string) error {
	return fmt.Errorf("%s would send plaintext to new pods, because %s: give the pods subnets of their own, "+
		"and pass those as %s with %s, or use %s",
		helmvalues.Setting("encryption", "all"), why, helmvalues.Name("pod-cidr"),
		helmvalues.Setting("exclusive-pod-cidrs", true),
		helmvalues.Setting("encryption", identity.EncryptInterCluster))
}

// whyNotClosed returns evidence that the CIDRs do not hold all pods and nothing else, or "".
func whyNotClosed(s podnetwork.Survey, cidrs []netip.Prefix) string {
	if len(cidrs) == 0 {
		return "the pod CIDRs are not known"
	}

	texts := toStrings(cidrs)
	for _, n := range s.Nodes {
		for _, ip := range primaryIPs(n) {
			if podnetwork.Within(ip, texts) {
				return fmt.Sprintf("the pod CIDRs contain the IP %s of node %s", ip, n.Name)
			}
		}
	}

	for _, p := range s.Pods {
		for _, ip := range append([]corev1.PodIP{{IP: p.Status.PodIP}}, p.Status.PodIPs...) {
			if !podnetwork.Within(ip.IP, texts) {
				return fmt.Sprintf("the pod CIDRs lack the IP %s of pod %s/%s", ip.IP, p.Namespace, p.Name)
			}
		}
	}
	return ""
}

// primaryIPs returns a node's first InternalIP of each family. On EKS, the others belong to
// the interfaces in the pods' subnets.
func primaryIPs(n corev1.Node) (ips []string) {
	seen := map[bool]bool{}
	for _, a := range n.Status.Addresses {
		ip, err := netip.ParseAddr(a.Address)
		if err == nil && a.Type == corev1.NodeInternalIP && !seen[ip.Is4()] {
			seen[ip.Is4()] = true
			ips = append(ips, a.Address)
		}
	}
	return ips
}

// podOnlyRanges returns the CIDRs that belong to the CNI plugin alone. A VPC's subnet is
// never among them: even one that is delegated to pods may serve other clusters too.
func (det Detector) podOnlyRanges(ctx context.Context, s podnetwork.Survey, o options.Options) ([]netip.Prefix, error) {
	switch plugin := s.Plugin(); {
	case plugin == podnetwork.Calico && len(s.Blocks) > 0, plugin == podnetwork.AzureOverlay, plugin == podnetwork.Cilium:
		return det.podRanges(ctx, s, o.ServiceCIDRs)
	case s.WhyByAddress() == "":
		return det.clusterCIDRs(ctx, s)
	}
	return nil, nil
}
