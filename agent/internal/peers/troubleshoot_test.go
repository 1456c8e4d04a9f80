package peers

import (
	"strings"
	"testing"

	"causeway/clustermesh/peering"
)

// The verdict names the failure that causes the others.
func TestFirstBroken(t *testing.T) {
	failed := func(name, from, to string) peering.Check {
		return peering.Check{Name: name, From: from, To: to, Outcome: peering.Failed, Detail: "x", Cause: "y"}
	}
	ok := peering.Check{Name: peering.CheckName, From: "east", To: "west", Outcome: peering.OK}
	for _, test := range []struct {
		checks []peering.Check
		want   string
	}{
		{[]peering.Check{ok}, ""},
		{[]peering.Check{ok, failed(peering.CheckPods, "east", "west"), failed(peering.CheckTunnel, "west", "east")}, "tunnel UDP from west to east: x; likely cause: y"},
		{[]peering.Check{failed(peering.CheckPods, "east", "west"), failed(peering.CheckWireGuard, "west", "east")}, "WireGuard UDP from west to east: x; likely cause: y"},
		{[]peering.Check{failed(peering.CheckStore, "east", "west"), failed(peering.CheckClock, "east", "west")}, "clock from east"},
		{[]peering.Check{failed(peering.CheckTLS, "east", "west"), failed(peering.CheckMTU, "west", "east")}, "path MTU from west"},
		{[]peering.Check{failed(peering.CheckTCP, "east", "west"), failed(peering.CheckStore, "east", "east")}, "etcd read from east to east"},
	} {
		if got := firstFailure(test.checks); !strings.HasPrefix(got, test.want) || (test.want == "" && got != "") {
			t.Errorf("%v: %q, want %q", test.checks, got, test.want)
		}
	}
}
