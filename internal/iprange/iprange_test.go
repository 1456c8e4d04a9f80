package iprange

import (
	"net/netip"
	"testing"
)

func TestAnyContains(t *testing.T) {
	outers := []netip.Prefix{{}, netip.MustParsePrefix("10.0.0.0/16"), netip.MustParsePrefix("10.1.0.0/16")}
	for inner, want := range map[string]bool{
		"10.0.0.0/16": true,
		"10.1.2.0/24": true,
		"10.0.0.0/15": false, // Only both together contain it.
		"10.2.0.0/24": false,
		"fd00::/64":   false,
	} {
		if got := AnyContains(outers, netip.MustParsePrefix(inner)); got != want {
			t.Errorf("%s: got %v, want %v", inner, got, want)
		}
	}
	if AnyContains(outers, netip.Prefix{}) {
		t.Error("the zero prefix is contained")
	}
}
