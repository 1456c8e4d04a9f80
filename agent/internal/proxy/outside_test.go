package proxy

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

func TestExternalBackendsAreOutsideTheMesh(t *testing.T) {
	ip := netip.MustParseAddr
	cidr := netip.MustParsePrefix
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, identity.Node{
		Cluster: "east", Name: "a", Address: ip("192.0.2.1"), PodCIDRs: []netip.Prefix{cidr("10.1.0.0/24")},
	})
	tabletest.Put(t, tables, tables.Nodes, identity.Node{
		Cluster: "west", Name: "b", Address: ip("192.0.2.2"), Number: 1,
		Ranges: identity.Aliases{{Real: cidr("10.9.0.0/16"), Local: cidr("10.2.0.0/16")}},
	})
	tabletest.Put(t, tables, tables.Addresses, identity.Address{
		Cluster: "west", Prefix: cidr("10.3.0.7/32"), Node: "b",
	})
	tabletest.Put(t, tables, tables.Services, lb.Service{Cluster: "east", ClusterIPs: []netip.Addr{ip("10.96.0.1")}})
	tabletest.Put(t, tables, tables.Frontends, lb.Frontend{
		Address: ip("198.51.100.1"), Port: 80, Protocol: l4.TCP,
	})
	tabletest.Put(t, tables, tables.Gateways, &routing.Gateway{Addresses: []netip.Addr{ip("198.51.100.2")}})

	const inside = "192.0.2.1 10.1.0.9 ::ffff:10.1.0.9 10.2.3.4 10.3.0.7 10.96.0.1 " +
		"198.51.100.1 198.51.100.2 127.0.0.1"
	query := url.Values{state.Address: strings.Fields("203.0.113.77 " + inside)}
	for ready, want := range map[bool]string{true: `["203.0.113.77"]`, false: "the mesh's addresses are not known yet"} {
		f := &Feed{Tables: tables, Ready: func(bool) bool { return ready }}
		w := httptest.NewRecorder()
		f.serveOutside(w, httptest.NewRequest(http.MethodGet, state.PathOutside+"?"+query.Encode(), nil))
		if got := strings.TrimSpace(w.Body.String()); got != want || (w.Code == http.StatusOK) != ready {
			t.Errorf("got %d %s, want %s", w.Code, got, want)
		}
	}
}
