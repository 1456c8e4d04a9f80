package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/policy"
	"causeway/testbed"
)

// restartAgent restarts east's first agent, and calls meanwhile while it is down.
func (b policyBed) restartAgent(meanwhile func()) {
	b.Helper()
	victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(victim)
	meanwhile()
	b.start(victim)
	b.await("east")
}

func (b policyBed) setMode(mode agent.PolicyConfig) {
	b.Helper()
	b.restartAgent(func() {
		cfg, file := flowBed{policyBed: b}.agentConfig("east/node1")
		cfg.Policy = mode
		doc, err := yaml.Marshal(cfg)
		b.must(err)
		b.must(os.WriteFile(file, doc, 0o600))
	})
}

// awaitCode waits for the HTTP status of a pod's request, which is 000 for a timeout.
func (b policyBed) awaitCode(pod, host, status string) {
	b.Helper()
	b.eventually(pod+" gets "+status+" from "+host, func() string {
		out, _ := run(b.T, b.bed, pod, "curl", "-s", "-m", "2", "-o", "/dev/null", "-w", "[%{http_code}]", "http://"+host)
		return strings.TrimPrefix(out, "["+status+"]")
	})
}

const fromWestAPI = "[{fromEndpoints: [{matchLabels: {app: api, io.cilium.k8s.policy.cluster: west}}]}]"

func TestPolicyModes(t *testing.T) {
	testenv.Default(t)
	parallel(t)
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	shop := b.web(b.party("east/default/shop", "node1", "sells=yes"))
	client := b.party("east/default/client", "node1")
	hidden := b.party("east/billing/db", "node1")
	remote := b.party("west/default/api", "node1")
	node := b.node("east", 0)
	says := func(part string, args ...string) { t.Helper(); b.waitPrinted("east/node1", part, args...) }

	b.setMode(agent.PolicyConfig{Mode: policy.EnforceAlways})
	says("isolated by PolicyMode always", "policy", "explain", remote.name, "shop:7001")
	b.want(attempt{remote, shop, "7001", false}, attempt{shop, remote, "7001/udp6", false},
		attempt{client, shop, "7001", false}, attempt{node, shop, "7001", true})
	says("mode always: pod traffic is denied", "status", "--verbose")
	says("always", "observe", "--verdict", "dropped")
	b.apply("east", ciliumAbout("shop", "ingress: "+fromWestAPI))
	b.want(attempt{remote, shop, "7001", true})
	b.apply("east", ciliumAbout("shop", `enableDefaultDeny: {ingress: false}, ingress: [{fromEntities: [all],
  toPorts: [{ports: [{port: "8080", protocol: TCP}], rules: {http: [{path: /open}]}}]}]`))
	b.awaitCode("west/pod:api", shop.v4.String()+":8080/open", "200")
	b.awaitCode("west/pod:api", shop.v4.String()+":8080/other", "403")

	b.apply("east", ciliumAbout("shop", "ingressDeny: "+fromWestAPI))
	says("default", "peers", "set-scope", "west", "--export", "default")
	sales := b.declare(l7Sales, "east")[0]
	guard := fmt.Sprintf(`{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: guard},
  spec: {targetRefs: [{kind: Service, name: sales}], sourceRanges: {deny: [%q]}}}`, client.v4)
	if out, code := run(t, b.bed, "east/node1", "sh", "-c", `echo "$0" | clustermesh gateway apply -f - 2>&1`, guard); code != 0 {
		t.Fatal(out)
	}
	liftsOnlyPolicies := func() {
		t.Helper()
		b.happen(attempt{remote, shop, "7001", true}, attempt{client, remote, "7001", true},
			attempt{remote, hidden, "7001", false})
		b.awaitCode("east/pod:db", sales, "200")
		b.awaitCode("east/pod:client", sales, "403")
	}
	b.setMode(agent.PolicyConfig{Mode: policy.EnforceAlways, Audit: true})
	liftsOnlyPolicies()
	says("audited", "policy", "list")
	says("always", "observe", "--verdict", "audited")

	b.setMode(agent.PolicyConfig{Mode: policy.EnforceNever})
	liftsOnlyPolicies()
	says("not enforced", "policy", "list")
	says("policy mode never", "policy", "explain", remote.name, "shop:7001")
}

// The agent has neither west's etcd nor a saved copy of it.
func TestPoliciesWithAnUnlistedPeer(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	parallel(t)
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	b.web(b.party("east/default/shop", "node1", "sells=yes"))
	bank := b.party("east/default/bank", "node1")
	vault := b.party("east/default/vault", "node1")
	api := b.party("west/default/api", "node1")
	other := b.party("west/default/other", "node1")
	sales := b.declare(l7Sales, "east", "west")[0]
	const deny = "ingress: [{fromEntities: [all]}], ingressDeny: " + fromWestAPI
	b.apply("east", about("shop", "ingress: [{from: [{ipBlock: {cidr: 10.2.0.0/16}}]}]"),
		ciliumAbout("vault", strings.Replace(deny, "app: api", "app: other", 1)))
	b.awaitCode("west/pod:api", sales, "200")

	b.must(b.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west/kvstore", Loss: 100}))
	b.restartAgent(func() { b.must(os.RemoveAll(b.bed.Internals().Path("east", "node1", "state", "last-known"))) })
	b.apply("east", ciliumAbout("bank", deny))
	b.happen(attempt{api, bank, "7001", false}, attempt{api, vault, "7001", true}, attempt{other, vault, "7001", false})
	b.awaitCode("west/pod:other", sales, "200")

	b.must(b.bed.HealAll(t.Context()))
	b.eventually("west's labels are known again", attempt{other, bank, "7001", true}.otherwise)
	b.happen(attempt{api, bank, "7001", false})
}
