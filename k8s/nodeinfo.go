package k8s

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"causeway/identity"
	"causeway/internal/exitmarks"
	"causeway/internal/validate"
)

// NodeAddresses holds the Node fields that an agent needs before it can start.
type NodeAddresses struct {
	// Address is the underlay address, which is the first InternalIP.
	Address netip.Addr
	// OtherAddress is the first InternalIP of the other family, or the zero Addr
	// if there is none.
	OtherAddress netip.Addr
	// ExternalIPs are the Node's public addresses.
	ExternalIPs []netip.Addr
	// PodCIDRs are the CIDRs assigned by the controller manager or cloud
	// provider.
	PodCIDRs []netip.Prefix
	// Locality comes from the labels.
	Locality identity.Locality
}

// ErrNoPodCIDRs means that a Node has not been allocated a pod CIDR.
var ErrNoPodCIDRs = errors.New("no spec.podCIDRs")

// NodeInfo fetches a Node once and returns its addresses.
func NodeInfo(ctx context.Context, cfg *rest.Config, name string) (NodeAddresses, error) {
	return readNode(ctx, cfg, name, nodeAddresses)
}

// NodeIPs is like NodeInfo, but ignores pod CIDRs.
func NodeIPs(ctx context.Context, cfg *rest.Config, name string) (NodeAddresses, error) {
	return readNode(ctx, cfg, name, IPsOfNode)
}

func readNode(
	ctx context.Context, cfg *rest.Config, name string, read func(*corev1.Node) (NodeAddresses, error),
) (NodeAddresses, error) {
	core, err := CoreClient(cfg)
	if err != nil {
		return NodeAddresses{}, err
	}
	var node corev1.Node
	if err := core.Get().Resource("nodes").Name(name).Do(ctx).Into(&node); err != nil {
		return NodeAddresses{}, fmt.Errorf(exitmarks.Node+"%s at %s: %w", name, cfg.Host, err)
	}
	return read(&node)
}

// NodeExternalIPs skips invalid entries: most clusters never use them.
func NodeExternalIPs(node *corev1.Node) (ips []netip.Addr) {
	for _, a := range node.Status.Addresses {
		if ip, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeExternalIP &&
			validate.Address(ip) == nil {
			ips = append(ips, ip)
		}
	}
	return ips
}

func IPsOfNode(node *corev1.Node) (out NodeAddresses, err error) {
	out.ExternalIPs, out.Locality = NodeExternalIPs(node), LocalityOf(node)
	for _, a := range node.Status.Addresses {
		if a.Type != corev1.NodeInternalIP {
			continue
		}
		address, err := netip.ParseAddr(a.Address)
		switch {
		case err != nil:
			return out, fmt.Errorf(exitmarks.Node+"%s: InternalIP: %w", node.Name, err)
		case !out.Address.IsValid():
			out.Address = address
		case !out.OtherAddress.IsValid() && identity.CheckOtherAddress(address, out.Address) == nil:
			out.OtherAddress = address
		}
	}
	if !out.Address.IsValid() {
		return out, fmt.Errorf(exitmarks.Node+"%s has no InternalIP in its status: "+
			"set node.address in the agent's configuration, or the kubelet's --node-ip", node.Name)
	}
	return out, nil
}

func nodeAddresses(node *corev1.Node) (NodeAddresses, error) {
	out, err := IPsOfNode(node)
	if err != nil {
		return out, err
	}
	ranges := node.Spec.PodCIDRs
	if len(ranges) == 0 && node.Spec.PodCIDR != "" {
		ranges = []string{node.Spec.PodCIDR}
	}
	for _, text := range ranges {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			return out, fmt.Errorf(exitmarks.Node+"%s: podCIDRs: %w", node.Name, err)
		}
		out.PodCIDRs = append(out.PodCIDRs, prefix)
	}
	if len(out.PodCIDRs) == 0 {
		return out, fmt.Errorf(exitmarks.Node+"%s has %w yet: run kube-controller-manager with "+
			"--allocate-node-cidrs and --cluster-cidr, or install Causeway with --allocate-node-cidrs, "+
			"or set node.podCIDRs in the agent's configuration; "+
			"if the CNI plugin assigns addresses without node CIDRs, set cluster.routeByAddress", node.Name, ErrNoPodCIDRs)
	}
	return out, nil
}

func LocalityOf(node *corev1.Node) identity.Locality {
	return identity.Locality{
		Region: node.Labels[corev1.LabelTopologyRegion], Zone: node.Labels[corev1.LabelTopologyZone],
		ZoneID: cmp.Or(node.Labels[labelZoneID], node.Labels[labelAWSZoneID]),
	}
}

// These Node labels name the physical zone. AWS's cloud controller sets the
// second, and administrators may set the first elsewhere.
const (
	labelZoneID    = "causeway.io/zone-id"
	labelAWSZoneID = "topology.k8s.aws/zone-id"
)
