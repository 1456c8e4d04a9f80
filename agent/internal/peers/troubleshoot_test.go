package peers

import (
	"strings"
	"testing"

	"causeway/clustermesh/peering/peercheck"
)

// The verdict names the failure that causes the others.
func TestFirstBroken(t *testing.T) {
	failed := func(name, from, to string) peercheck.Check {
		return peercheck.Check{Name: name, From: from, To: to, Outcome: peercheck.Failed, Detail: "x", Cause: "y"}
	}
	ok := peercheck.Check{Name: peercheck.CheckName, From: "east", To: "west", Outcome: peercheck.OK}
	for _, test := range []struct {
		checks []peercheck.Check
		want   string
	}{
		{[]peercheck.Check{ok}, ""},
		{[]peercheck.Check{ok, failed(peercheck.CheckPods, "east", "west"), failed(peercheck.CheckTunnel, "west", "east")}, "tunnel UDP from west to east: x; likely cause: y"},
		{[]peercheck.Check{failed(peercheck.CheckPods, "east", "west"), failed(peercheck.CheckWireGuard, "west", "east")}, "WireGuard UDP from west to east: x; likely cause: y"},
		{[]peercheck.Check{failed(peercheck.CheckStore, "east", "west"), failed(peercheck.CheckClock, "east", "west")}, "clock from east"},
		{[]peercheck.Check{failed(peercheck.CheckTLS, "east", "west"), failed(peercheck.CheckMTU, "west", "east")}, "path MTU from west"},
		{[]peercheck.Check{failed(peercheck.CheckTCP, "east", "west"), failed(peercheck.CheckStore, "east", "east")}, "etcd read from east to east"},
	} {
		if got := firstFailure(test.checks); !strings.HasPrefix(got, test.want) || (test.want == "" && got != "") {
			t.Errorf("%v: %q, want %q", test.checks, got, test.want)
		}
	}
}
