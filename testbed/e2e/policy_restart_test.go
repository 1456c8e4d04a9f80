package e2e

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The proxy outlives the agent, and must reach the running pods while it has no updates.
func TestAgentRestartLosesNoDNSQuery(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	p := newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1})
	b := flowBed{policyBed: p, client: p.party("east/default/app", "node1"), dns: p.party("east/default/dns", "node1")}
	b.nameServer(b.dns, map[string]netip.Addr{"api": b.dns.v4})
	lookUp := func(name string) string {
		code, _ := b.client.lookUp("udp", b.dns.v4, name)
		return code
	}

	b.apply("east", ciliumAbout("app", `egress: [{toEndpoints: [{}],
  toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchName: api.good.example}]}}]}]`))
	b.eventually("the DNS proxy", func() string {
		if code := lookUp("www.good.example"); code != "REFUSED" {
			return "a denied name gets " + code
		}
		return ""
	})

	var done atomic.Bool
	var client sync.WaitGroup
	defer client.Wait()
	defer done.Store(true)
	client.Go(func() {
		for !done.Load() {
			if code := lookUp("api.good.example"); code != "NOERROR" {
				t.Errorf("a query during the agent's restart got %s", code)
				return
			}
		}
	})

	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	for range 3 {
		b.kill(agent)
		b.start(agent)
		b.await("east")
	}
}
