package gateway

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/l4"
	"causeway/internal/ports"
	"causeway/lb/routing"
)

var (
	// nodeAddresses has the addresses that statuses show, under the zero ID.
	nodeAddresses = newTopic[[]netip.Addr]("node addresses")
	// nodeOwners has a value for every address of a node, which is the part.
	nodeOwners = newTopic[struct{}]("owners of addresses")
)

func (r *run) isNodeAddress(a netip.Addr) bool {
	return nodeOwners.count(r, routing.ID{}, a.String()) > 0
}

// reservedPort returns what uses a port on nodes by default, or "". A listener
// would take that traffic away, and could cut the node off.
func reservedPort(p routing.Port, standalone bool) string {
	n := p.Number
	tcp := p.Protocol == l4.TCP
	switch {
	case tcp && n == 22:
		return "SSH"
	case tcp && (n == 2379 || n == 2380):
		return "etcd"
	case ports.Reserved(n, tcp):
		return "Causeway"
	case standalone:
		return ""
	case tcp && (n == 6443 || (n >= 10248 && n <= 10259)):
		return "Kubernetes"
	case tcp && (n == 179 || n == 5473), !tcp && (n == 6081 || n == 8472 || n == 51820 || n == 51821):
		return "CNI plugins"
	case n >= 30000 && n <= 32767:
		return "node ports"
	}
	return ""
}

// publishNode prefers external addresses, because clients are outside.
func publishNode(r *run, id routing.ID) {
	node := get[*corev1.Node](r, id.Namespace, id.Name)
	byType := map[corev1.NodeAddressType][]netip.Addr{}
	for _, a := range node.Status.Addresses {
		if ip, err := parseAddress(a.Address); err == nil {
			byType[a.Type] = append(byType[a.Type], ip)
			nodeOwners.publish(r, routing.ID{}, ip.String(), struct{}{})
		}
	}
	addresses := byType[corev1.NodeExternalIP]
	if addresses == nil {
		addresses = byType[corev1.NodeInternalIP]
	}
	_, excluded := node.Labels[corev1.LabelNodeExcludeBalancers]
	if excluded || slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status != corev1.ConditionTrue
	}) {
		nodeAddresses.publish(r, routing.ID{}, "excluded", addresses)
	} else if addresses != nil {
		nodeAddresses.publish(r, routing.ID{}, "", addresses)
	}
}

func (b *balancerRequest) addressesOnNodes(r *run) ([]netip.Addr, *problem) {
	for _, a := range b.addresses {
		if !r.isNodeAddress(a) {
			return nil, problemf(gatewayv1.GatewayReasonAddressNotUsable, "%s is not a node's address: remove it, or set %s to %s", a, AnnotationAddresses, LoadBalancer)
		}
	}
	if len(b.addresses) > 0 {
		return b.addresses, nil
	}
	addresses := slices.Concat(nodeAddresses.all(r, routing.ID{}, "")...)
	// Nodes that are excluded or not ready are better than none. The only node of
	// a cluster usually has the exclusion label.
	if len(addresses) == 0 {
		addresses = slices.Concat(nodeAddresses.all(r, routing.ID{}, "excluded")...)
	}
	if len(addresses) == 0 && !r.cfg.Standalone {
		return nil, problemf(gatewayv1.GatewayReasonAddressNotAssigned, "no node has an address")
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	addresses = slices.Compact(addresses)
	return addresses[:min(len(addresses), maxAddresses)], nil
}
