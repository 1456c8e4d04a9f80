package pods

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/kvstore/fake"
)

func TestReusedIPWaitsOnlyAfterAnotherWorkload(t *testing.T) {
	at := func(ip string, id identity.Number) identity.Endpoint {
		return identity.Endpoint{Address: netip.MustParseAddr(ip), Identity: id}
	}
	const cart, billing = 500, 600
	cooling := coolingIPs{}
	now := time.Now()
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

func TestIPFromAnotherNodeWaits(t *testing.T) {
	cfg := dualStackConfig(t, fake.NewMemory())
	away := false
	cfg.Node.PodCIDRs = nil
	cfg.Node.Number = 9
	cfg.Node.Chained = true
	cfg.Away = func() bool { return away }
	r := New(cfg).registry

	// A wait fails at once with this context.
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	want := func(what, ip string, id identity.Number, waits bool) {
		t.Helper()
		err := r.waitCooled(ended, identity.Endpoint{Address: netip.MustParseAddr(ip), Identity: id})
		if (err != nil) != waits {
			t.Errorf("%s waits: %t, want %t", what, err != nil, waits)
		}
	}

	const cart, billing = 500, 600
	claim := identity.Address{Cluster: "east", Prefix: netip.MustParsePrefix("10.0.1.7/32"), Node: "node2", Identity: cart}
	tabletest.Put(t, cfg.Tables, cfg.Tables.Claims, claim)
	r.takeSnapshot()

	txn := cfg.Tables.DB.WriteTxn(cfg.Tables.Claims)
	if err := table.Remove(txn, cfg.Tables.Claims, cfg.Tables.Claims.Key(claim)); err != nil {
		t.Fatal(err)
	}
	txn.Commit()

	for range reuseDelay / snapshotInterval {
		r.takeSnapshot()
		want("another workload's pod", "10.0.1.7", billing, true)
		want("a pod of the same workload", "10.0.1.7", cart, false)
		want("a pod at another IP", "10.0.1.8", billing, false)
	}

	r.takeSnapshot()
	want("a late pod", "10.0.1.7", billing, false)

	away = true
	want("a pod on a node that hears of no other", "10.0.1.8", billing, true)
}
