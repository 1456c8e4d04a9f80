package intercept

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/identity"
)

func twoNodes() cluster {
	return cluster{
		listed: []string{"a", "b"}, declared: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")},
		nodes: []identity.Node{
			{Name: "a", Address: netip.MustParseAddr("192.0.2.1"), EncryptsPods: true, Local: true},
			{Name: "b", Address: netip.MustParseAddr("192.0.2.2"), EncryptsPods: true},
		},
	}
}

func TestClosedCIDRs(t *testing.T) {
	addNode := func(c *cluster) { c.listed = append(c.listed, "c") }
	for name, tc := range map[string]struct {
		change            func(*cluster)
		wasClosed, closed bool
		problem           string
	}{
		"all nodes encrypt":          {func(*cluster) {}, false, true, ""},
		"installation under way":     {addNode, false, false, "node c is not encrypted"},
		"a Node is added":            {addNode, true, true, "node c is dropped"},
		"Nodes unknown":              {func(c *cluster) { c.listed = nil }, false, false, ""},
		"restart without API server": {func(c *cluster) { c.listed = nil }, true, true, ""},
		"switching off":              {func(c *cluster) { c.nodes[1].EncryptsPods = false }, true, false, "node b is not"},
	} {
		c := twoNodes()
		tc.change(&c)
		p := c.plan(tc.wasClosed)
		got := strings.Join(p.problems().Messages(), "\n")
		if len(p.closed) > 0 != tc.closed || (got == "") != (tc.problem == "") || !strings.Contains(got, tc.problem) {
			t.Errorf("%s: closed %v with the problems %q, want %t and %q", name, p.closed, got, tc.closed, tc.problem)
		}
	}
}

func TestCIDRsThatCannotBeClosed(t *testing.T) {
	pods := twoNodes().declared
	outside := netip.MustParseAddr("192.0.2.1")
	inside := netip.MustParseAddr("10.1.0.2")
	for name, tc := range map[string]struct {
		cidrs     []netip.Prefix
		exclusive bool
		self      identity.Node
		want      string
	}{
		"pod subnets":        {pods, true, identity.Node{Address: outside}, ""},
		"overlay":            {pods, false, identity.Node{Address: outside, OverlayIPs: []netip.Addr{inside}}, ""},
		"VPC":                {pods, false, identity.Node{Address: outside}, "may contain other machines"},
		"no CIDRs":           {nil, true, identity.Node{Address: outside}, "is empty"},
		"a node in the CIDR": {pods, true, identity.Node{Address: inside}, "contains this node"},
	} {
		err := CheckCIDRs(tc.cidrs, tc.exclusive, tc.self)
		if (err == nil) != (tc.want == "") || (err != nil && !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}

func TestPodOutsideTheCIDRsIsRejected(t *testing.T) {
	k := Keeper{cfg: Config{Declared: twoNodes().declared}}
	pod := identity.Endpoint{Address: netip.MustParseAddr("10.1.0.9")}
	if err := k.CheckPod(pod); err != nil {
		t.Error(err)
	}

	pod.Address6 = netip.MustParseAddr("fd00::9")
	if err := k.CheckPod(pod); err == nil {
		t.Error("a pod with an IP outside the CIDRs is admitted")
	}
}

func TestOverlayIPsMustBeInPodCIDRs(t *testing.T) {
	c := twoNodes()
	own := netip.MustParseAddr("10.1.2.0")
	foreign := netip.MustParseAddr("198.51.100.1")
	c.nodes[1].OverlayIPs = []netip.Addr{own, foreign, {}}
	if got := c.plan(false).nodeIPs; len(got) != 2 || got[own] != c.nodes[1].Address {
		t.Errorf("got %v, want only b's address and %s", got, own)
	}
}

func TestConflicts(t *testing.T) {
	got := Conflicts([]string{"eth0", "eth0.7", "vlan.eth.1", "vlan.eth.2"})
	if len(got) != 1 || !strings.Contains(got[0].Message(), "security groups") {
		t.Errorf("got %q, want one problem about security groups", got)
	}
}
