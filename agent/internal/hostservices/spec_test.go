package hostservices

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/identity"
)

func TestOnlyOnLoopback(t *testing.T) {
	ipv4 := netip.MustParseAddr("192.0.2.1")
	ipv6 := netip.MustParseAddr("2001:db8::1")
	nodes := map[string]identity.Node{
		"IPv4": {Address: ipv4}, "IPv6": {Address: ipv6}, "IPv6 first": {Address: ipv6, OtherAddress: ipv4},
	}

	for _, c := range []struct {
		node, listeners string
		want            bool
	}{
		{"IPv4", "", false},
		{"IPv4", "127.0.0.1", true},
		{"IPv4", "127.0.0.1 ::1", true},
		{"IPv4", "127.0.0.1 192.0.2.1", false},
		{"IPv4", "0.0.0.0", false},
		{"IPv6", "127.0.0.1 ::1", true},
		{"IPv6", "0.0.0.0 ::", false},
		{"IPv6", "127.0.0.1 2001:db8::1", false},
		{"IPv6 first", "127.0.0.1 192.0.2.1", false},
	} {
		var listeners []netip.Addr
		for ip := range strings.FieldsSeq(c.listeners) {
			listeners = append(listeners, netip.MustParseAddr(ip))
		}

		if got := onlyOnLoopback(listeners, nodes[c.node]); got != c.want {
			t.Errorf("on an %s node, listeners %v are only on loopback: %t, want %t", c.node, listeners, got, c.want)
		}
	}
}
