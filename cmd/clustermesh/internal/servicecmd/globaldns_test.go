package servicecmd

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

func TestDelegationRecordsAreInZoneFileSyntax(t *testing.T) {
	var out strings.Builder
	printDelegationRecords(&render.Printer{W: &out}, []api.DNSZone{{Name: "g.example.com", Servers: []api.DNSServer{
		{Cluster: "east", Name: "east.ns.g.example.com", Addresses: []netip.Addr{
			netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1"),
		}},
		{Cluster: "west", Name: "lb.example.net"},
	}}})
	const want = `; Add these records to the parent zone, to delegate g.example.com to east, west.
g.example.com. 3600 IN NS east.ns.g.example.com.
g.example.com. 3600 IN NS lb.example.net.
east.ns.g.example.com. 3600 IN A 192.0.2.1
east.ns.g.example.com. 3600 IN AAAA 2001:db8::1
`
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
}
