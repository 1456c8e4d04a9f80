package flows

import (
	"net/netip"
	"testing"
	"time"

	"causeway/lb/routing/proxyrecord"
)

func TestFailedInspectionHasItsErrorAndServerName(t *testing.T) {
	n := newNode(t)
	origin := address("192.0.2.1:443")
	for _, name := range []string{"api.example", "www.example"} {
		n.names.learn(address(clientAt).Addr(), name, []netip.Addr{origin.Addr()})
	}
	n.redirects.dials.put(redirectKey{address(clientAt).Addr(), origin}, dials{})
	n.redirects.read = time.Now().Add(time.Hour)
	for sni, want := range map[string]string{
		"API.example": "[api.example www.example]", "unresolved.example": "[www.example api.example]",
	} {
		r := n.fromProxy(false, func(in *proxyrecord.Record) {
			*in = proxyrecord.Record{
				End: in.End, Client: in.Client, Backend: origin, Redirected: true, Host: []byte(sni),
				Local: "origin certificate rejected", Detail: "x509: valid for \x1b[2J",
			}
		})
		n.expect(r.Reason+": "+r.Detail, "origin certificate rejected: x509: valid for %1B[2J")
		n.expect(r.Destination.Names, want)
	}
}
