package e2e

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// eachDistance runs a test between regions, between continents and over a
// geostationary link, on the direct path and over transit.
func eachDistance(t *testing.T, test func(t *testing.T, d testbed.Distance, transit bool)) {
	testenv.Tools(t, "nft", "haproxy")
	for _, rtt := range []time.Duration{80 * time.Millisecond, 250 * time.Millisecond, 600 * time.Millisecond} {
		for _, path := range []string{"direct", "transit"} {
			t.Run(fmt.Sprint(rtt, "-", path), func(t *testing.T) {
				test(t, testbed.Distance{RTT: rtt}, path == "transit")
			})
		}
	}
}

func distantOptions(d testbed.Distance, transit bool) testbed.Options {
	o := testbed.Options{Distance: d}
	if transit {
		o.NAT, o.NATOf = testbed.NATLoadBalancer, map[string]testbed.NAT{"west": testbed.NATDialOut}
		o.SameRanges = true
		o.SameNodeAddresses = true
	}
	return o
}

// The clusters are connected at a distance, and every pod reaches every other.
func TestConnectivityAtADistance(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	parallel(t)
	eachDistance(t, func(t *testing.T, d testbed.Distance, transit bool) {
		parallel(t)
		b := newOutageBed(&mesh{T: t, bed: mustUp(t, distantOptions(d, transit))})
		for _, client := range b.nodes {
			b.holdIdle(client, b.nodes...)
		}
		b.awaitProxy("east/pod:client-node1", b.services["east"]["proxied"])
		began := time.Now()
		b.sendTraffic(250 * time.Millisecond)
		b.awaitBackend("east/node1", "proxied", began, b.nodesAt("west")...)
		if took := b.settle("traffic", began, time.Second, nil); took > 0 {
			t.Errorf("a connection failed after %v", took)
		}
		b.eventually("status is ok", b.statuses)
		b.command("east/node1", "clustermesh", "troubleshoot", "west")
		b.command("west/node2", "clustermesh", "troubleshoot", "east")
	})
}

func TestScenariosAtADistance(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	eachDistance(t, func(t *testing.T, d testbed.Distance, transit bool) {
		files := slices.DeleteFunc(scenarioFiles(t), func(s *testbed.Scenario) bool {
			return s.Name != "node-kill.txt" && s.Name != "cluster-kill.txt"
		})
		for _, s := range files {
			s.Setup.Distance = d
			s.Setup.Transit = transit
		}
		runScenarios(t, files)
	})
}

// The subtests mostly wait, so together they count as one parallel test.
func TestNoFalseVerdictUnderLoss(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	var running sync.WaitGroup
	for name, transit := range map[string]bool{"direct": false, "transit": true} {
		running.Go(func() { t.Run(name, func(t *testing.T) { testNoFalseVerdict(t, transit) }) })
	}
	running.Wait()
}

func testNoFalseVerdict(t *testing.T, transit bool) {
	o := distantOptions(testbed.Distance{RTT: 250 * time.Millisecond, Loss: 2}, transit)
	b := newOutageBed(&mesh{T: t, bed: mustUp(t, o)}, "east/node1", "west/node2")
	idle := slices.Collect(maps.Values(b.holdIdle("east/node1", b.nodes...)))
	for _, node := range b.nodes {
		b.command(node, "clustermesh", "status", "--wait", "2m")
	}
	began := time.Now()
	verdicts := b.ownVerdicts()
	b.sendTraffic(time.Second)
	b.wantOpen("under loss", 10*time.Minute, idle)
	if n := b.ownVerdicts() - verdicts; n > 0 {
		t.Errorf("probes found nodes unreachable %d times", n)
	}
	for _, node := range b.nodes {
		for _, change := range b.membersOf(node).Transitions {
			if change.At.After(began) {
				t.Errorf("%s: %+v", node, change)
			}
		}
	}
	t.Logf("%d connections; status at the end:\n%s", len(b.clients["east/node1"].since(began)), b.statuses())
}

// ownVerdicts counts how often the agents have logged unreachable nodes.
func (b *outageBed) ownVerdicts() (n int) {
	b.Helper()
	for _, name := range b.nodes {
		cluster, node, _ := strings.Cut(name, "/")
		log, err := os.ReadFile(b.bed.AgentLog(cluster, node))
		if err != nil {
			b.Fatal(err)
		}
		n += strings.Count(string(log), "do not respond through the tunnel")
	}
	return n
}

func (b *outageBed) membersOf(name string) *api.Members {
	b.Helper()
	cluster, node, _ := strings.Cut(name, "/")
	client := b.bed.Client(cluster, node)
	defer client.Close()
	members, err := client.Members(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	return members
}
