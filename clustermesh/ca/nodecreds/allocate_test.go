package nodecreds

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

func TestAllocate(t *testing.T) {
	pools := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/25"), netip.MustParsePrefix("fd00::/48")}
	var grants []Grant
	want := func(node, cidrs string) {
		t.Helper()
		got, err := allocate(node, pools, grants)
		if fmt.Sprint(got) != cidrs || (err == nil) != (got != nil) {
			t.Fatalf("%s gets %v (%v), want %s", node, got, err, cidrs)
		}
		grants = append(grants, Grant{Node: node, PodCIDRs: got})
	}
	want("a", "[10.0.0.0/26 fd00::/64]")
	want("b", "[10.0.0.64/26 fd00:0:0:1::/64]")
	want("b", "[10.0.0.64/26 fd00:0:0:1::/64]")
	want("c", "[]")
	grants = slices.Delete(grants, 0, 1)
	want("c", "[10.0.0.0/26 fd00::/64]")
}
