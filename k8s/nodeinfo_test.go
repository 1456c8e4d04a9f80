package k8s

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestNodeAddresses(t *testing.T) {
	node := func(podCIDR string, podCIDRs []string, addresses ...corev1.NodeAddress) *corev1.Node {
		n := &corev1.Node{
			Spec:   corev1.NodeSpec{PodCIDR: podCIDR, PodCIDRs: podCIDRs},
			Status: corev1.NodeStatus{Addresses: addresses},
		}
		n.Name = "node1"
		return n
	}
	host := corev1.NodeAddress{Type: corev1.NodeHostName, Address: "node1"}
	internal := corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: "192.0.2.1"}
	address := func(a string) corev1.NodeAddress {
		return corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: a}
	}
	for _, tc := range []struct {
		node *corev1.Node
		cidr []string
		// other is the node's address of the other family.
		other string
		err   string
	}{
		{node("10.1.0.0/24", []string{"10.1.0.0/24", "fd00::/64"}, host, internal, address("192.0.2.9"), address("fe80::1"), address("2001:db8::1"), address("2001:db8::2")),
			[]string{"10.1.0.0/24", "fd00::/64"}, "2001:db8::1", ""},
		{node("10.1.0.0/24", nil, internal), []string{"10.1.0.0/24"}, "", ""},
		{node("10.1.0.0/24", nil, host), nil, "", "no InternalIP"},
		{node("", nil, internal), nil, "", "--allocate-node-cidrs"},
		{node("", []string{"10.1.0.0"}, internal), nil, "", "podCIDRs"},
	} {
		got, err := nodeAddresses(tc.node)
		if tc.err != "" {
			if err == nil || !strings.Contains(err.Error(), tc.err) {
				t.Errorf("got %v, want %q", err, tc.err)
			}
			continue
		}
		var cidr []string
		for _, p := range got.PodCIDRs {
			cidr = append(cidr, p.String())
		}
		if other, _ := netip.ParseAddr(tc.other); got.OtherAddress != other {
			t.Errorf("the address of the other family is %s, want %s", got.OtherAddress, other)
		}
		if err != nil || got.Address != netip.MustParseAddr("192.0.2.1") || !slices.Equal(cidr, tc.cidr) {
			t.Errorf("got %v, %v", got, err)
		}
	}
}

// The agent reads its ExternalIPs at startup, and then follows the watch.
func TestExternalIPsOfTheOwnNode(t *testing.T) {
	node := &corev1.Node{Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{
		Type: corev1.NodeInternalIP, Address: "10.0.0.5",
	}}}}
	for _, a := range []string{"not an IP", "127.0.0.1", "2001:db8::5", "198.51.100.5", "198.51.100.6"} {
		node.Status.Addresses = append(node.Status.Addresses, corev1.NodeAddress{
			Type: corev1.NodeExternalIP, Address: a,
		})
	}
	v4 := netip.MustParseAddr("198.51.100.5")
	v6 := netip.MustParseAddr("2001:db8::5")
	if got, err := nodeIPs(node); err != nil || !slices.Equal(got.ExternalIPs, []netip.Addr{v6, v4, v4.Next()}) {
		t.Errorf("at startup: %+v, %v", got, err)
	}
	var s Source
	slimNode(node)
	s.updateOwnNode(node)
	if s.ownNode.ExternalIPv4 != v4 || s.ownNode.ExternalIPv6 != v6 {
		t.Errorf("from the watch: %+v", s.ownNode)
	}
}

func TestNodeLocality(t *testing.T) {
	node := &corev1.Node{}
	node.Labels = map[string]string{
		"topology.kubernetes.io/region": "eu-west-1", "topology.kubernetes.io/zone": "eu-west-1a",
		"topology.k8s.aws/zone-id": "euw1-az2",
	}
	var s Source
	slimNode(node)
	s.updateOwnNode(node)
	if at := s.ownNode.Locality; at.Region != "eu-west-1" || at.Zone != "eu-west-1a" || at.ZoneID != "euw1-az2" {
		t.Errorf("%+v", at)
	}
}
