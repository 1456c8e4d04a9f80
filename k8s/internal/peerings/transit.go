package peerings

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s"
)

// nodePortAddresses is how many nodes are advertised for a node port. Peers learn
// of replacements through the links that remain.
const nodePortAddresses = 4

// TransitAddresses returns the host:ports at which peers reach the transit Service,
// which may be nil. A load balancer has none until it is provisioned.
func TransitAddresses(s *corev1.Service, nodes []*corev1.Node) (all []string) {
	if s == nil {
		return nil
	}
	i := slices.IndexFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.Protocol == corev1.ProtocolTCP })
	if i < 0 {
		return nil
	}
	add := func(host string, port int32) {
		if at := net.JoinHostPort(host, strconv.Itoa(int(port))); host != "" && port != 0 && !slices.Contains(all, at) {
			all = append(all, at)
		}
	}
	port := s.Spec.Ports[i]
	for _, in := range s.Status.LoadBalancer.Ingress {
		add(cmp.Or(in.Hostname, in.IP), port.Port) // The name outlasts the IP.
	}
	for _, ip := range s.Spec.ExternalIPs {
		add(ip, port.Port)
	}
	if s.Spec.Type == corev1.ServiceTypeNodePort {
		ipv6 := slices.Index(s.Spec.IPFamilies, corev1.IPv6Protocol) == 0 // Only this family has endpoints.
		hosts := nodeAddresses(nodes, corev1.NodeExternalIP, ipv6)
		if len(hosts) == 0 {
			hosts = nodeAddresses(nodes, corev1.NodeInternalIP, ipv6)
		}
		for _, host := range hosts[:min(len(hosts), nodePortAddresses)] {
			add(host, port.NodePort)
		}
	}
	return all
}

// nodeAddresses returns an address of each ready node that has one and can run an
// agent, by node name.
func nodeAddresses(nodes []*corev1.Node, kind corev1.NodeAddressType, ipv6 bool) (all []string) {
	for _, n := range slices.SortedFunc(slices.Values(nodes), func(a, b *corev1.Node) int {
		return cmp.Compare(a.Name, b.Name)
	}) {
		ready := slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
		})
		i := slices.IndexFunc(n.Status.Addresses, func(a corev1.NodeAddress) bool {
			ip, err := netip.ParseAddr(a.Address)
			return err == nil && a.Type == kind && ip.Is6() == ipv6
		})
		if i >= 0 && ready && n.DeletionTimestamp == nil && k8s.UnsupportedNode(n) == "" {
			all = append(all, n.Status.Addresses[i].Address)
		}
	}
	return all
}
