package pods

import (
	"net/netip"
	"testing"
	"time"

	"causeway/identity"
)

func TestReusedIPWaitsOnlyAfterAnotherWorkload(t *testing.T) {
	at := func(ip string, id identity.Number) identity.Endpoint {
		return identity.Endpoint{Address: netip.MustParseAddr(ip), Identity: id}
	}
	const cart, billing = 500, 600
	cooling, now := coolingIPs{}, time.Now()
	want := func(what string, ep identity.Endpoint, delay time.Duration) {
		t.Helper()
		if got := cooling.delay(ep, now); got != delay {
			t.Errorf("%s waits for %v, want %v", what, got, delay)
		}
	}

	cooling.add(at("10.1.0.2", cart), now)
	now = now.Add(time.Second)
	want("a pod at another IP", at("10.1.0.3", billing), 0)
	want("another workload's pod", at("10.1.0.2", billing), reuseDelay-time.Second)

	cooling.add(at("10.1.0.2", billing), now)
	want("its second attempt", at("10.1.0.2", billing), reuseDelay-time.Second)
	want("a pod of the same workload", at("10.1.0.2", cart), 0)

	cooling.add(at("10.1.0.2", cart), now)
	want("that pod's successor", at("10.1.0.2", billing), reuseDelay)

	now = now.Add(reuseDelay)
	want("a late pod", at("10.1.0.2", billing), 0)

	cooling.add(at("10.1.0.3", cart), now)
	if len(cooling) != 1 {
		t.Errorf("%d IPs are remembered, want only the last", len(cooling))
	}
}
