package pods

import (
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/kvstore/fake"
)

// A step is +POD, -POD, restart, reboot, or forget, which removes the record as if
// 0.6.0 had run. The node has the IPs 10.1.1.4 to 10.1.1.6.
func TestFreedIPsAreReusedLast(t *testing.T) {
	for _, test := range []struct{ name, steps, want string }{
		{"unused ones first", "+a -a +b -b +c -c +d", "4 5 6 4"},
		{"in the order of freeing", "+a +b +c -b -c -a +d +e +f", "4 5 6 5 6 4"},
		{"across a restart", "+a +b +c -c -a restart +d +e", "4 5 6 6 4"},
		{"after a reboot", "+a +b reboot +c +d", "4 5 6 4"},
		{"freed before a reboot", "+a +b +c -b reboot +d", "4 5 6 5"},
		{"two reboots", "+a reboot reboot +b", "4 5"},
		{"reused before a reboot", "+a +b +c -a -b +d reboot +e", "4 5 6 4 5"},
		{"without a record", "+a +b -a forget reboot +c +d +e", "4 5 6 4 5"},
	} {
		t.Run(test.name, func(t *testing.T) {
			cfg := dualStackConfig(t, fake.NewMemory())
			cfg.Node.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.1.1.0/29")}
			n := dualStackNode{links: &fakeLinks{made: map[string]identity.Endpoint{}}}
			start := func() {
				cfg.Tables = tabletest.New(t)
				n.pods = newWithLinks(cfg, n.links)
				tabletest.Run(t, reconciler(cfg).Run)
				if err := n.pods.Restore(); err != nil {
					t.Fatal(err)
				}
			}
			start()

			var got []string
			for step := range strings.FieldsSeq(test.steps) {
				var err error
				switch {
				case step[0] == '+':
					got = append(got, strings.TrimPrefix(n.add(t, step[1:]).Address.String(), "10.1.1."))
				case step[0] == '-':
					err = n.pods.registry.delete(t.Context(), "default/"+step[1:])
				case step == "forget":
					err = os.Remove(cfg.freedFile())
				case step == "reboot":
					clear(n.links.made)
					start()
				default:
					start()
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			if got := strings.Join(got, " "); got != test.want {
				t.Errorf("%s gave the IPs %s, want %s", test.steps, got, test.want)
			}
		})
	}
}

func TestTheRecordOfALargeCIDRIsBounded(t *testing.T) {
	freed := new(freedIPs)
	pools := newAddressPools([]netip.Prefix{netip.MustParsePrefix("fd00:1::/64")}, freed)
	given := map[netip.Addr]bool{}
	for range 2 * maxFreed {
		var ep identity.Endpoint
		if err := pools.next(&ep); err != nil || given[ep.Address] {
			t.Fatalf("got %s after %d others (%v), want a new address", ep.Address, len(given), err)
		}
		given[ep.Address] = true
		pools.take(ep.Addresses())
		pools.release(ep.Addresses())
		freed.add(ep)
	}
	if len(freed.list) != maxFreed {
		t.Errorf("the record has %d IPs, want %d", len(freed.list), maxFreed)
	}
}

func TestForwardersReuseIPsLast(t *testing.T) {
	cfg := dualStackConfig(t, fake.NewMemory())
	cfg.Node.Chained = true
	cfg.Node.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.1.1.0/28")}
	r := New(cfg).registry

	var got []byte
	for range 6 {
		ep := identity.Endpoint{Namespace: "default", Name: "db"}
		if err := r.forwardAddresses(&ep); err != nil {
			t.Fatal(err)
		}
		got = append(got, ep.Address.As4()[3])
		r.take(ep)
		r.release(ep)
	}
	if want := []byte{14, 12, 10, 8, 6, 14}; !slices.Equal(got, want) {
		t.Errorf("got the IPs %v, want %v", got, want)
	}
}
