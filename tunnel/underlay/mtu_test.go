package underlay

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"causeway/tunnel/internal/tunneltest"
)

func TestPodMTU(t *testing.T) {
	for _, c := range []struct {
		underlay int
		node     string
		want     int
	}{
		{1500, "172.29.1.10", 1450},
		{9000, "172.29.1.10", 8950},
		{1500, "::ffff:172.29.1.10", 1450},
		{1500, "2001:db8::1", 1430},
		{1280, "2001:db8::1", 1210},
	} {
		if got := PodMTU(c.underlay, netip.MustParseAddr(c.node)); got != c.want {
			t.Errorf("PodMTU(%d, %s) = %d, want %d", c.underlay, c.node, got, c.want)
		}
	}
}

func TestFindUnderlay(t *testing.T) {
	tunneltest.InNode(t, func() {
		link, err := netlink.LinkByName("eth0")
		must(t, err)
		if index, mtu, err := FindUnderlay(tunneltest.Self); err != nil || mtu != 1500 || index != link.Attrs().Index {
			t.Errorf("got link %d, MTU %d, %v", index, mtu, err)
		}
		if _, _, err := FindUnderlay(netip.MustParseAddr("192.0.2.1")); err == nil ||
			!strings.Contains(err.Error(), "192.0.2.1") {
			t.Errorf("an address that no link has: %v", err)
		}
	})
}

// must reports an error without ending the goroutine, which is not the test's.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}
