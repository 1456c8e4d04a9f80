package datapath

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
)

// The NAT ports avoid the ephemeral range, and are as many as possible.
func TestPortsBeside(t *testing.T) {
	for _, c := range []struct {
		low, high uint16
		want      portRange
	}{
		{32768, 60999, portRange{first: 1024, count: 31744}},
		{1024, 32767, portRange{first: 32768, count: 32768}},
		{10000, 20000, portRange{first: 20001, count: 45535}},
		{1024, 64511, portRange{first: 64512, count: 1024}},
		{2048, 65535, portRange{first: 1024, count: 1024}},
		{1024, 65535, portRange{first: 64512, count: 1024, overlap: true}},
		{1, 65000, portRange{first: 64512, count: 1024, overlap: true}},
		{60000, 60001, portRange{first: 1024, count: 58976}},
	} {
		if got := portsBeside(c.low, c.high); got != c.want {
			t.Errorf("beside %d to %d: %+v, want %+v", c.low, c.high, got, c.want)
		}
	}
}

// Only the links on which external clients can arrive are served.
func TestUplinks(t *testing.T) {
	link := func(kind string, index, master int, name, address string) nodeLink {
		attrs := netlink.LinkAttrs{Name: name, Index: index, MasterIndex: master, EncapType: "ether"}
		if kind == "tuntap" || kind == "wireguard" {
			attrs.EncapType = "none"
		}
		if kind == "ipip" {
			attrs.EncapType = "tunnel"
		}
		l := nodeLink{Link: &netlink.GenericLink{LinkAttrs: attrs, LinkType: kind}}
		if address != "" {
			l.addresses = []netip.Prefix{netip.MustParsePrefix(address)}
		}
		return l
	}
	links := []nodeLink{
		link("device", 2, 0, "eth0", "172.29.1.11/16"), link("device", 3, 0, "eth1", ""),
		link("device", 4, 5, "eth2", ""), link("bond", 5, 0, "bond0", ""),
		link("vlan", 6, 0, "bond0.7", "198.51.100.1/24"),
		link("device", 7, 8, "eth3", ""), link("bridge", 8, 0, "br0", "192.0.2.1/24"),
		link("bridge", 9, 0, "docker0", "172.17.0.1/16"), link("bridge", 10, 0, "br-0123456789ab", "172.18.0.1/16"),
		link("bridge", 11, 0, "cni0", "10.0.0.1/24"),
		link("veth", 12, 0, "veth1", "fe80::1/64"), link("veth", 13, 0, "veth2", "10.0.0.1/32"),
		link("veth", 14, 0, "eth4", "10.7.0.1/24"),
		link("vrf", 15, 0, "blue", ""), link("device", 16, 15, "eth5", "203.0.113.1/24"),
		link("vxlan", 17, 0, "flannel.1", "10.244.0.0/32"), link("dummy", 18, 0, "kube-ipvs0", "100.64.0.1/32"),
		link("wireguard", 19, 0, "wg0", "10.8.0.1/24"), link("tuntap", 20, 0, "tun0", "10.9.0.1/24"),
		link("ipip", 21, 0, "tunl0", "fe80::1/64"),
	}
	if got, want := uplinks(links), []int{2, 3, 5, 6, 8, 14, 16}; !slices.Equal(got, want) {
		t.Errorf("served are %v, want %v", got, want)
	}

	own := link("wireguard", 22, 0, "causeway-wg0", "")
	own.Attrs().Alias = ownAlias + "east"
	names := []string{"tun0", "wg0", "causeway-wg0", "eth1", "docker0", "absent"}
	l3, problems := l3Links(append(links, own), names, 19)
	if len(problems) != 2 || !slices.Equal(l3, []int{19, 20}) {
		t.Errorf("with the node's IP on wg0, served are %v, with the problems %q", l3, problems)
	}

	var addresses []string
	for _, a := range nodeAddresses(links) {
		addresses = append(addresses, a.String())
	}
	const want = "10.0.0.1 10.7.0.1 10.8.0.1 10.9.0.1 10.244.0.0 172.17.0.1 172.18.0.1 172.29.1.11 192.0.2.1 198.51.100.1 203.0.113.1"
	if got := strings.Join(addresses, " "); got != want {
		t.Errorf("the node answers at %s, want %s", got, want)
	}
}
