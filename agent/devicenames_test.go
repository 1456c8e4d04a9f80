package agent

import (
	"net/netip"
	"testing"
)

func TestWireGuardNameBesideCalico(t *testing.T) {
	v4 := netip.MustParseAddr("10.1.1.2")
	v6 := netip.MustParseAddr("fd10:1::2")
	for name, c := range map[string]struct {
		configured, existing string
		address              netip.Addr
		want                 string
	}{
		"IPv6":                 {"causeway-wg", "eth0", v6, "cni-causeway"},
		"IPv4 is on no device": {"causeway-wg", "eth0", v4, "causeway-wg"},
		"an upgrade":           {"causeway-wg", "causeway-wg1", v6, "causeway-wg"},
		"a restart":            {"causeway-wg", "cni-causeway0", netip.Addr{}, "cni-causeway"},
		"a configured name":    {"mesh", "eth0", v6, "mesh"},
	} {
		if got := wireGuardName(c.configured, map[string]string{c.existing: "wireguard"}, c.address); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
