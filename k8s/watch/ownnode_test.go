package watch

import (
	"net/netip"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s"
)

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
	if got, err := k8s.IPsOfNode(node); err != nil || !slices.Equal(got.ExternalIPs, []netip.Addr{v6, v4, v4.Next()}) {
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
