package path

import (
	"fmt"
	"net/netip"
	"testing"

	"causeway/datapath"
	"causeway/lb"
)

func TestServiceKeepsItsPortsOfASharedAddress(t *testing.T) {
	paths := datapath.GatewayPaths{Virtual: map[netip.Addr]bool{}, Ports: map[netip.AddrPort]bool{}}
	for _, a := range addrs("192.0.2.8 192.0.2.9") {
		paths.Virtual[a] = true
		paths.Ports[netip.AddrPortFrom(a, 443)] = true
	}
	paths.Ports[netip.MustParseAddrPort("192.0.2.1:443")] = true // on the node's own address
	externalIPs := map[lb.Name][]netip.Addr{{Namespace: "git", Name: "ssh"}: addrs("192.0.2.1 192.0.2.9")}

	const want = "[192.0.2.8:0 192.0.2.9:443]"
	if got := fmt.Sprint(servedDestinations(paths, externalIPs)); got != want {
		t.Errorf("the Gateways claim %s, want %s", got, want)
	}
}
