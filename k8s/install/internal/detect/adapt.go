package detect

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/internal/ports"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// Findings holds the messages of a detection for the user.
type Findings struct {
	// Detected describes the cluster and the options that follow from it.
	Detected []string
	Warnings []string
}

// Note adds to Detected.
func (f *Findings) Note(format string, args ...any) {
	f.Detected = append(f.Detected, fmt.Sprintf(format, args...))
}

// AdaptAddresses detects the CIDRs, and chooses routing by address if the CNI plugin needs it.
func (det Detector) AdaptAddresses(ctx context.Context, s podnetwork.Survey, o *options.Options, keepRouting bool, f *Findings) (err error) {
	if err := det.detectServiceCIDRs(ctx, o); err != nil {
		return err
	}
	why := s.WhyByAddress()
	if why == "" && !o.RouteByAddress && len(o.PodCIDRs) == 0 {
		if o.PodCIDRs, err = det.clusterCIDRs(ctx, s); err != nil {
			return err
		}
		if len(o.PodCIDRs) == 0 && len(s.Nodes) > 0 {
			why = fmt.Sprintf("the CIDR that contains the Nodes' pod CIDRs is not known; %s sets it",
				helmvalues.Name("pod-cidr"))
		}
	}
	if why != "" && !keepRouting {
		o.RouteByAddress = true
		f.Note("routing by pod address: %s", why)
	}
	if o.RouteByAddress && len(o.PodCIDRs) == 0 {
		if o.PodCIDRs, err = det.podRanges(ctx, s, o.ServiceCIDRs); err != nil {
			return err
		}
		if len(o.PodCIDRs) == 0 {
			f.Note("pod CIDRs: unknown, so pods get alias IPs between clusters; %s declares them",
				helmvalues.Name("pod-cidr"))
		}
	}
	for _, found := range []struct {
		what  string
		cidrs []netip.Prefix
	}{{"pod", o.PodCIDRs}, {"Service", o.ServiceCIDRs}} {
		if len(found.cidrs) > 0 {
			f.Note("%s CIDRs: %s", found.what, strings.Join(toStrings(found.cidrs), ", "))
		}
	}
	return nil
}

// clusterCIDRs returns the CIDRs from which Nodes get their pod CIDRs, or nil.
func (det Detector) clusterCIDRs(ctx context.Context, s podnetwork.Survey) ([]netip.Prefix, error) {
	var kubeadm options.Options
	if err := det.readKubeadmConfig(ctx, &kubeadm); err != nil || len(kubeadm.PodCIDRs) > 0 {
		return kubeadm.PodCIDRs, err
	}
	pods, err := kube.List[corev1.Pod](ctx, det.api, metav1.NamespaceSystem, metav1.ListOptions{
		LabelSelector: "component in (kube-controller-manager, kube-proxy)", Limit: podnetwork.PodSample,
	})
	if err != nil && !kube.Unreadable(err) {
		return nil, fmt.Errorf("the API server %s: list Pods: %w", det.api.Host, err)
	}
	candidates := []string{podnetwork.Setting(s.Daemon("kube-proxy"), "--cluster-cidr")}
	for _, p := range pods {
		candidates = append(candidates, podnetwork.PodSetting(&p.Spec, "--cluster-cidr"))
	}
	for _, d := range s.Daemons {
		if plugin := podnetwork.Plugins[d.Name]; plugin != "Flannel" && plugin != "Canal" {
			continue
		}
		config, err := podnetwork.PluginConfig(ctx, det.api, &d)
		if err != nil {
			return nil, err
		}
		var flannel struct{ Network, IPv6Network string }
		_ = yaml.Unmarshal([]byte(config["net-conf.json"]), &flannel) // then it is no candidate
		candidates = append(candidates, strings.Trim(flannel.Network+","+flannel.IPv6Network, ","))
	}
	for _, text := range candidates {
		if cidrs, err := ParsePrefixes(strings.Split(text, ",")); err == nil && nodeCIDRsWithin(s, toStrings(cidrs)) {
			return cidrs, nil
		}
	}
	return nil, nil
}

func nodeCIDRsWithin(s podnetwork.Survey, cidrs []string) bool {
	for _, n := range s.Nodes {
		for _, own := range n.Spec.PodCIDRs {
			if address, _, _ := strings.Cut(own, "/"); !podnetwork.Within(address, cidrs) {
				return false
			}
		}
	}
	return true
}

// podRanges returns the pools of a cluster that is routed by address. It does not
// guess from pods' IPs, because peers let the cluster claim any address in the result.
func (det Detector) podRanges(ctx context.Context, s podnetwork.Survey, services []netip.Prefix) ([]netip.Prefix, error) {
	var pools []string
	for _, pool := range s.Pools {
		uses, _, _ := unstructured.NestedStringSlice(pool.Object, "spec", "allowedUses")
		if cidr, _, _ := unstructured.NestedString(pool.Object, "spec", "cidr"); len(s.Blocks) > 0 &&
			(len(uses) == 0 || slices.Contains(uses, "Workload")) {
			pools = append(pools, cidr)
		}
	}
	configs, err := det.api.ListOptional(ctx, "acn.azure.com/v1alpha", "NodeNetworkConfig", podnetwork.PodSample)
	if err != nil {
		return nil, err
	}
	for _, config := range configs {
		containers, _, _ := unstructured.NestedSlice(config.Object, "status", "networkContainers")
		for _, container := range containers {
			fields, _ := container.(map[string]any)
			cidr, _ := fields["subnetAddressSpace"].(string)
			pools = append(pools, cidr)
		}
	}
	cilium, err := det.FindCilium(ctx)
	if err != nil {
		return nil, err
	}
	if cilium != nil && cilium.Config["ipam"] == "cluster-pool" {
		both := cilium.Config["cluster-pool-ipv4-cidr"] + " " + cilium.Config["cluster-pool-ipv6-cidr"]
		pools = append(pools, strings.Fields(strings.ReplaceAll(both, ",", " "))...)
	} else if cilium != nil && cilium.Config["ipam"] == "kubernetes" {
		cidrs, err := det.clusterCIDRs(ctx, s)
		if err != nil {
			return nil, err
		}
		pools = append(pools, toStrings(cidrs)...)
	}
	info := identity.ClusterInfo{ServiceCIDRs: services}
	usable := func(a netip.Addr) bool { return slices.Contains(info.Families(), identity.FamilyOf(a)) }
	for _, text := range pools {
		if cidr, err := netip.ParsePrefix(text); err == nil && usable(cidr.Addr()) &&
			!slices.ContainsFunc(info.Ranges(), cidr.Overlaps) {
			info.PodCIDRs = append(info.PodCIDRs, cidr.Masked())
		}
	}
	slices.SortFunc(info.PodCIDRs, netip.Prefix.Compare)
	return info.PodCIDRs, nil
}

// AdaptPorts moves the tunnels off UDP ports that the CNI plugin uses. Nodes
// announce these ports, so other clusters need not match them.
func (det Detector) AdaptPorts(ctx context.Context, o *options.Options, f *Findings) error {
	used, err := podnetwork.Ports(ctx, det.api)
	if err != nil {
		return fmt.Errorf("find the CNI plugin's UDP ports at %s: %w", det.api.Host, err)
	}
	if user := podnetwork.UserOf(used, ports.VXLAN); user != "" && o.VXLANPort == 0 {
		o.VXLANPort = FreePort(o, used, ports.OtherVXLAN)
		f.Note("VXLAN port: %d, because %d is used by %s", o.VXLANPort, ports.VXLAN, user)
	}
	for _, port := range o.Ports.WithDefaults().WireGuard {
		if user := podnetwork.UserOf(used, int(port)); user != "" && len(o.Ports.WireGuard) == 0 {
			first := FreePort(o, used, ports.OtherWireGuard)
			o.Ports.WireGuard = []uint16{first, FreePort(o, used, int(first)+1)}
			f.Note("WireGuard ports: %d and %d, because %d is used by %s", first, o.Ports.WireGuard[1], port, user)
		}
	}
	return nil
}

// FreePort returns the first port from port on that neither a plugin nor the
// installation uses.
func FreePort(o *options.Options, used []podnetwork.PortUse, port int) uint16 {
	for podnetwork.UserOf(used, port) != "" ||
		slices.ContainsFunc(o.Listeners(), func(l options.Listener) bool { return l.Port == port }) {
		port++
	}
	return uint16(port)
}
