package identity

import (
	"net/netip"
	"strings"
	"testing"
)

func TestStandIns(t *testing.T) {
	for _, c := range []struct{ address, pods, want string }{
		{"192.168.0.5", "10.244.3.0/24", "10.244.3.0"},
		{"192.168.0.5", "fd00:0:0:3::/64 10.244.3.0/24", "10.244.3.0"},
		{"2001:db8::5", "10.244.3.0/24 fd00:0:0:3::/64", "fd00:0:0:3::"},
		{"192.168.0.5", "fd00:0:0:3::/64", "254.2.0.3"},
		{"192.168.0.5", "fd00::1:300/120", "254.2.1.3"},
		{"2001:db8::5", "10.244.3.0/24", "fdca:5fff:2::af4:300"},
		{"192.168.0.5", "", "254.3.128.7"}, // numbered
	} {
		n := Node{ClusterID: 2, Address: netip.MustParseAddr(c.address)}
		for p := range strings.FieldsSeq(c.pods) {
			n.PodCIDRs = append(n.PodCIDRs, netip.MustParsePrefix(p))
		}
		if c.pods == "" {
			n.Number = 7
			n.Families = []Family{IPv4}
		}
		if direct := n.WithPath(PathDirect); direct.Address != n.Address || direct.AddressAliases() != nil {
			t.Errorf("on the direct path: %+v", direct)
		}
		got := n.WithPath(PathTransit)
		if got.Address.String() != c.want || got.OwnAddress() != n.Address ||
			got.AddressAliases().Local(n.Address) != got.Address {
			t.Errorf("%s with %s: stand-in %s for %s, aliases %v; want %s",
				c.address, c.pods, got.Address, got.OwnAddress(), got.AddressAliases(), c.want)
		}
	}
}

func TestLocation(t *testing.T) {
	private := netip.MustParseAddr("192.168.0.5")
	public := netip.MustParseAddr("198.51.100.5")
	for _, c := range []struct {
		path         Path
		public, want netip.Addr
	}{
		{"", public, private},
		{PathPublic, public, public},
		{PathPublic, netip.Addr{}, private},
		{PathTransit, public, netip.Addr{}},
	} {
		n := Node{
			ClusterID: 2, Address: private, PublicAddress: c.public,
			PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.3.0/24")},
		}.WithPath(c.path)
		if got := n.Location(); got != c.want {
			t.Errorf("on path %q with public IP %s: %s, want %s", c.path, c.public, got, c.want)
		}
	}
}

func TestPublicAddressIsStoredAndChecked(t *testing.T) {
	n := Node{
		Cluster: "west", ClusterID: 2, Name: "node1", Address: netip.MustParseAddr("192.168.0.5"), Instance: "i",
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.3.0/24")}, Version: Version{1, 1},
	}
	for public, valid := range map[string]bool{
		"198.51.100.5": true, "127.0.0.1": false, "169.254.0.1": false, "254.0.0.1": false, "2001:db8::5": false,
	} {
		n.PublicAddress = netip.MustParseAddr(public)
		got, err := DecodeNode(NodeKey("west", "node1"), EncodeNode(n))
		if valid != (err == nil) || (valid && got.PublicAddress != n.PublicAddress) {
			t.Errorf("%s is decoded as %s, %v", public, got.PublicAddress, err)
		}
	}
}
