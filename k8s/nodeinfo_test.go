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
