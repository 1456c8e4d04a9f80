package gateway

import (
	"net/netip"
	"testing"
)

func TestProgrammedWaitsForANodeThatServes(t *testing.T) {
	c := newCluster(t, Config{}, gatewayWith(httpListener))
	address := netip.MustParseAddr("192.0.2.9")
	c.translator.SetServed(address, false)
	c.assign("gw", "[{ip: 192.0.2.9}]")
	c.expect("Gateway gw", "Accepted=True/Accepted Programmed=False/Pending http:Programmed=False/Pending")
	c.translator.SetServed(address, true)
	c.settle()
	c.expect("Gateway gw", "Programmed=True/Programmed http:Programmed=True/Programmed")
	c.translator.SetServed(address, false)
	c.settle()
	c.expect("Gateway gw", "Programmed=False/Pending")
}
