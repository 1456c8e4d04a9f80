package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
)

func TestClusterLabels(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	b := newFleetBed(t, testbed.Options{Localities: map[string]identity.Locality{
		"east": {Region: "eu", Zone: "a"}, "west": {Region: "eu", Zone: "b"},
	}})
	const remote = "service.cilium.io/affinity: remote"
	l4 := b.service("l4", inEU, remote)
	l7 := b.service("l7", inEU, remote, withL7)
	b.awaitResults("by region", "east", b.service("near", "causeway.io/prefer: region"), "/", "east", "west")
	b.awaitResults("by cluster", "east", b.service("near", `causeway.io/prefer: "cluster,region"`), "/", "east")

	b.waitPrinted("east/node1", "labels region=eu (announced)", "peers")
	b.awaitResults("while west only claims the region", "east", l4, "/", "east")
	b.waitPrinted("east/node1", "west is outside causeway.io/only-clusters", "troubleshoot", "service/default/l4")
	b.command("east/node1", "clustermesh", "peers", "set-labels", "west", "region=eu")
	b.waitPrinted("east/node1", "region=eu (assigned)", "peers", "west")
	for name, ips := range map[string]map[string]netip.Addr{"l4": l4, "l7": l7} {
		b.awaitResults("with the label", "east", ips, "/"+name, "west")
		b.wantCrossing("east", name, ips["east"], "zone")
	}

	_, err := b.agent("east").ApplyServices(t.Context(), []byte(fleetService("l4", "causeway.io/only-clusters: eu")))
	b.wantPrinted(fmt.Sprint(err), "the selector is invalid")

	// The new agent knows west's backends only from the kernel, and cannot prune them.
	eastAgent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(testbed.Victim{Kind: "kvstore", Cluster: "west"})
	b.kill(eastAgent)
	b.must(os.RemoveAll(b.stateFile("east", "node1", "last-known")))
	b.start(eastAgent)
	b.awaitResults("after a restart", "east", l4, "/", "west")
	b.command("east/node1", "clustermesh", "peers", "set-labels", "west", "none")
	b.awaitResults("without the label", "east", l4, "/", "east")
}

func TestBoundaryEndsUDPSockets(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	b := newFleetBed(t, testbed.Options{
		Localities: map[string]identity.Locality{"east": {Region: "us"}, "west": {Region: "eu"}}, SameRanges: true,
	})
	manifest := strings.Replace(fleetService("logs", inEU), "name: http", "protocol: UDP", 1)
	service := b.declare(manifest, "east")[0]
	b.declare(manifest, "west")
	b.command("east/node1", "clustermesh", "peers", "set-labels", "west", "region=eu")
	b.waitPrinted("east/node1", "100% west", "service", "list")
	// Only a socket in the pod's cgroup is connected to the backend itself.
	const client = `exec 3<>/dev/udp/$0/80 && touch "$1" && timeout 60 cat <&3 2>&1; echo secret >&3 || echo cannot send`
	connected := filepath.Join(t.TempDir(), "connected")
	result := make(chan string, 1)
	go func() {
		out, _ := run(t, b.bed, "east/pod:client", "bash", "-c", client, service, connected)
		result <- out
	}()
	testenv.Eventually(t, "the socket is connected", func() bool {
		_, err := os.Stat(connected)
		return err == nil
	})
	b.command("east/node1", "clustermesh", "peers", "set-labels", "west", "none")
	b.wantPrinted(<-result, "connection abort", "cannot send")
}

// boundedRoutes takes a Gateway's address. Only the Service "anywhere" is unbounded.
const boundedRoutes = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: web
  annotations: {causeway.io/global-dns: "true", causeway.io/global-dns-hosts: shop.global.example.com}
spec:
  gatewayClassName: causeway
  addresses: [{value: "%s"}]
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: public}
spec:
  parentRefs: [{name: web}]
  rules: [{backendRefs: [{name: l7, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: routed}
spec:
  parentRefs: [{group: "", kind: Service, name: routed}]
  rules:
  - matches: [{path: {value: /retry}}]
    retry: {attempts: 3, codes: [503]}
    backendRefs: [{name: flaky, port: 80}]
  - matches: [{path: {value: /mirror}}]
    filters:
    - {type: RequestMirror, requestMirror: {backendRef: {name: l7, port: 80}}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: anywhere, port: 80}}}
    backendRefs: [{name: routed, port: 80}]
  - matches: [{path: {value: /detour}}]
    backendRefs: [{name: anywhere, port: 80}]
`

// Clients in the US use Services that are bound to the EU, while that is drained
// and then dies. The backends next to them must get nothing.
func TestBoundaryOutlastsItsRegion(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	regions := map[string]identity.Locality{
		"berlin": {Region: "eu"}, "paris": {Region: "eu"}, "ohio": {Region: "us"}, "texas": {Region: "us"},
	}
	b := newFleetBed(t, testbed.Options{Localities: regions, SameRanges: true}, publicZone)
	const prefer = `causeway.io/prefer: "cluster,region"`
	l4 := b.service("l4", inEU, prefer)
	l7 := b.service("l7", inEU, prefer, withL7)
	routed := b.service("routed", inEU)
	anywhere := b.service("anywhere", "causeway.io/failover: paris")
	b.service("flaky", inEU)
	for _, cluster := range b.clusters {
		for peer, at := range regions {
			if peer != cluster {
				b.command(cluster+"/node1", "clustermesh", "peers", "set-labels", peer, "region="+at.Region)
			}
		}
		b.command(cluster+"/node1", "sh", "-c", `printf %s "$0" | clustermesh gateway apply -f -`,
			fmt.Sprintf(boundedRoutes, b.gateways[cluster]))
	}
	bounded := map[string]map[string]netip.Addr{
		"/l4": l4, "/l7": l7, "/gateway": b.gateways, "/mirror": routed, "/retry": routed, "/detour": routed,
	}
	b.awaitResults("at first", "ohio", routed, "/detour", "500")
	b.waitPrinted("ohio/node1", "default/anywhere may use cluster ohio, outside the boundary of default/routed", "status", "--verbose")
	for _, path := range []string{"/l4", "/l7", "/gateway"} {
		b.awaitResults("at first", "paris", bounded[path], path, "paris")
		b.awaitResults("at first", "ohio", bounded[path], path, "berlin", "paris")
	}
	b.wantCrossing("ohio", "l4", l4["ohio"], "region")
	b.awaitResults("at first", "ohio", anywhere, "/", "paris")
	b.awaitAnswer("at first", "ohio", publicName, b.gateways["paris"])
	for _, path := range []string{"/retry", "/mirror"} {
		b.request("ohio", routed["ohio"], path, time.Minute)
		b.eventually("one request to "+path+" arrives several times", func() string {
			if got := b.received(path); got["berlin"]+got["paris"] < 2 {
				return fmt.Sprint(got)
			}
			return ""
		})
	}
	stop := b.keepAsking("ohio", bounded)

	b.command("paris/node1", "clustermesh", "drain", "--cluster", "paris")
	b.awaitResults("with paris drained", "paris", l7, "/l7", "berlin")
	b.command("berlin/node1", "clustermesh", "drain", "--cluster", "berlin")
	b.awaitResults("with the EU drained", "ohio", anywhere, "/", "ohio", "texas")
	b.awaitResults("with the EU drained", "ohio", l4, "/l4", "berlin", "paris")
	for _, cluster := range []string{"berlin", "paris"} {
		b.command(cluster+"/node1", "clustermesh", "drain", "--undo", "--cluster", cluster)
	}
	b.awaitResults("after the drain", "ohio", anywhere, "/", "paris")

	b.kill(testbed.Victim{Kind: "cluster", Cluster: "berlin"})
	b.kill(testbed.Victim{Kind: "cluster", Cluster: "paris"})
	b.awaitResults("with the EU dead", "ohio", anywhere, "/", "ohio", "texas")
	restarted := testbed.Victim{Kind: "agent", Cluster: "ohio", Node: "node1"}
	b.kill(restarted)
	b.start(restarted)
	b.waitPrinted("ohio/node1", "outside causeway.io/only-clusters", "global-dns", "list")
	b.awaitResults("after a restart", "ohio", anywhere, "/", "ohio", "texas")

	results := stop()
	for path := range bounded {
		got := b.received(path)
		t.Logf("%s: the client got %v, and the backends %v", path, results[path], got)
		if got["ohio"]+got["texas"] > 0 {
			t.Errorf("%s has left the EU", path)
		}
	}
	answers := results[publicName]
	t.Logf("DNS answers: %v, for the gateways %v", answers, b.gateways)
	if answers[b.gateways["ohio"].String()]+answers[b.gateways["texas"].String()] > 0 {
		t.Error("DNS has named a gateway outside the EU")
	}
}

// keepAsking repeats requests and a DNS query in a cluster. stop lets each run ten
// more times, and counts their results by path or name.
func (b *fleetBed) keepAsking(from string, paths map[string]map[string]netip.Addr) (stop func() map[string]map[string]int) {
	ctx, cancel := context.WithCancel(b.Context())
	var clients sync.WaitGroup
	results := map[string]map[string]int{}
	repeat := func(what string, ask func() string) {
		counts := map[string]int{}
		results[what] = counts
		clients.Go(func() {
			for left := 10; left > 0; counts[ask()]++ {
				if !wait.Sleep(ctx, 20*time.Millisecond) {
					left--
				}
			}
		})
	}
	for path, to := range paths {
		repeat(path, func() string { return b.request(from, to[from], path, 300*time.Millisecond) })
	}
	repeat(publicName, func() string { return b.resolve(from, "udp", publicName) })
	b.Cleanup(clients.Wait)
	return func() map[string]map[string]int {
		cancel()
		clients.Wait()
		return results
	}
}
