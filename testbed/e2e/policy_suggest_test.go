package e2e

import (
	"bytes"
	"fmt"
	"maps"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb/outcome"
	"causeway/observe/flow"
	"causeway/testbed"
)

// cliAt runs the CLI against a cluster's first node, and returns its stdout.
func (b policyBed) cliAt(cluster, input string, args ...string) string {
	b.Helper()
	binary, err := realBinary()
	b.must(err)
	var stderr bytes.Buffer
	cmd := exec.CommandContext(b.Context(), binary, append(args, "--node", cluster+"/node1", "--dir", b.bed.Dir())...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		b.Fatalf("%q in %s: %v\n%s", args, cluster, err, &stderr)
	}
	return string(out)
}

// shopTraffic is what works in the demo's shop.
var shopTraffic = []string{
	"east/frontend > east/cart", "east/frontend > east/catalog", "east/frontend > west/catalog",
	"east/frontend > east/checkout",
	"west/frontend > west/cart", "west/frontend > east/catalog", "west/frontend > west/catalog",
	"west/frontend > east/checkout",
	"east/catalog > west/search", "west/catalog > west/search", "east/checkout > north/payments",
	"north/payments > north/ledger",
}

// awaitShopTraffic waits until all of shopTraffic has got responses since a time.
// It returns the servers, and the pairs of workloads that a policy has denied.
func (b policyBed) awaitShopTraffic(since time.Time) (servers map[string]netip.Addr, denied []string) {
	b.Helper()
	servers = map[string]netip.Addr{}
	missing := slices.Clone(shopTraffic)
	note := func(r *flow.Record) {
		server := r.Destination.Cluster + "/" + r.Destination.Workload
		switch pair := r.Source.Cluster + "/" + r.Source.Workload + " > " + server; {
		case r.Failure() == outcome.FailureDenied && !slices.Contains(denied, pair):
			denied = append(denied, pair)
		case r.Destination.WorkloadKind == flow.ServiceKind: // It ends at the proxy, and has no pod's IP.
		case slices.Contains(missing, pair) && ((r.Request != nil && r.Request.Status == 200) || r.Added.ReplyBytes > 100):
			servers[server] = r.Destination.IP
			missing = slices.DeleteFunc(missing, func(s string) bool { return s == pair })
		}
	}
	recent := flowBed{policyBed: b, since: since}
	b.eventually("the shop's traffic works", func() string {
		for _, cluster := range []string{"east", "north", "west"} {
			for _, node := range b.nodesOf(cluster) {
				for _, r := range recent.records(cluster + "/" + node) {
					note(r)
				}
			}
		}
		if len(missing) > 0 {
			return fmt.Sprintf("missing: %q; denied: %q", missing, denied)
		}
		return ""
	})
	return servers, denied
}

func TestSuggestedPoliciesForTheDemo(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Bed(t)
	dir := dirs.New(t)
	startUI(t, "demo", "--ui", "--dir", dir)
	bed, err := testbed.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	b := policyBed{&mesh{T: t, bed: bed}}
	servers, _ := b.awaitShopTraffic(time.Time{})
	b.observed("north/node1", "--verdict dropped --from-workload scanner", "denied by policy")

	// One kind comes from live flows, and the other from a file.
	namespaces := map[string]string{"east": "shop", "west": "shop", "north": "bank"}
	suggestions := map[string]map[string]string{"CiliumNetworkPolicy": {}, "NetworkPolicy": {}}
	for cluster, namespace := range namespaces {
		suggestions["CiliumNetworkPolicy"][cluster] = b.cliAt(cluster, "", "policy", "suggest", "-n", namespace,
			"--duration", "2s")
		file := b.cliAt(cluster, "", "observe", "--all", "-n", namespace, "-o", "json")
		suggestions["NetworkPolicy"][cluster] = b.cliAt(cluster, file,
			"policy", "suggest", "-n", namespace, "-f", "-", "--cluster", cluster, "--kind", "NetworkPolicy")
	}
	b.deleteAll() // The denial must not come from the ledger's own policy.

	// These have the namespace or the labels of a client that is allowed, but not both.
	newClients := []*party{b.party("east/shop/intruder", "node1"), b.party("north/shop/frontend", "node1")}
	attempts := func(allowed bool) (all []attempt) {
		for _, server := range slices.Sorted(maps.Keys(servers)) {
			for _, client := range newClients {
				all = append(all, attempt{client, partyAt(server, "", servers[server]), "8080", allowed})
			}
		}
		return all
	}
	for kind, policies := range suggestions {
		b.part(kind, func(b policyBed) {
			for _, a := range attempts(true) {
				conn, err := a.from.dial("tcp", a.to.at(backendPort), mayTake)
				b.must(err)
				conn.Close()
			}
			b.wantPrinted(policies["north"], "not allowed: west/ops/app=scanner -> north/bank/app=ledger on 8080/TCP: denied")
			since := time.Now()
			for cluster, manifests := range policies {
				b.Logf("%s:\n%s", cluster, manifests)
				b.apply(cluster, manifests)
			}
			enforced := time.Now()
			b.happen(attempts(false)...)
			b.awaitShopTraffic(enforced)
			b.observed("north/node1", "--verdict dropped --from-workload scanner --since "+enforced.Format(time.RFC3339Nano),
				kind+" bank/suggested-ledger")
			_, denied := b.awaitShopTraffic(since)
			for _, pair := range denied {
				client, _, _ := strings.Cut(pair, " ")
				if !slices.Contains([]string{"west/scanner", "east/intruder", "north/frontend"}, client) {
					b.Errorf("the policies deny %s", pair)
				}
			}
		})
	}
}

// TestSuggestedPoliciesForOtherPeers covers the peers that the demo lacks.
func TestSuggestedPoliciesForOtherPeers(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	parallel(t)
	b := newFlowBed(newPolicyBed(t, testbed.Options{}))
	e := newEdge(b.mesh)
	e.declare("local", "near", "")
	e.applyObjects(httpsGateway + "---\n" + e.secret(1))
	e.route(0, "local")
	own := b.node("east", 0)
	other := b.node("east", 1)
	working := []attempt{
		{b.client, b.outside, "7001", true}, {b.client, b.far, "7001/tcp6", true}, {b.client, b.near, "7002/udp", true},
		{b.client, own, "7001", true}, {b.client, other, "7002", true}, {own, b.near, "7003", true},
	}
	traffic := func() {
		code, _ := b.client.lookUp("udp", b.dns.v4, "api.good.example")
		b.is(code, "NOERROR")
		b.happen(working...)
		b.must(icmpFrom(b.Context(), b.bed, b.client.netns, b.far.v4))
		_, err := edgeGet(e.client(false, false))
		b.must(err)
	}
	since := time.Now().Format(time.RFC3339Nano)
	traffic()
	var policies string
	b.eventually("all traffic is recorded", func() string {
		policies = b.cliAt("east", "", "policy", "suggest", "-n", "default", "--since", since)
		for _, want := range []string{"matchName: api.good.example", "- ingress", "icmps", "- host", "- remote-node"} {
			if !strings.Contains(policies, want) {
				return fmt.Sprintf("no %q in\n%s", want, policies)
			}
		}
		return ""
	})
	t.Log(policies)
	b.apply("east", policies)
	traffic()
	b.happen(attempt{b.client, b.outsider("west"), "7001", false}, attempt{b.client, b.far, "7002/tcp6", false},
		attempt{b.client, other, "7001", false}, attempt{b.dns, b.near, "8080", false},
		attempt{b.far, b.client, "7001", false})
}
