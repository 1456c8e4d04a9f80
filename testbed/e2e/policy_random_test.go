package e2e

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// "policy explain" agrees with real connections.
func TestPoliciesAsExplained(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{})
	r := policyDice{rand.New(rand.NewPCG(24, 1))}
	var pods []*party
	for _, cluster := range []string{"east", "west"} {
		b.apply(cluster, "{apiVersion: v1, kind: Namespace, metadata: {name: blue, labels: {team: x}}}")
		for i := range 4 {
			name := fmt.Sprintf("%s/%s/p%d", cluster, []string{"red", "blue"}[i/2], i)
			pods = append(pods, b.party(name, fmt.Sprint("node", 1+i%2), "tier="+r.of("a", "b"), "port.causeway.io/api="+r.of("TCP-7001", "TCP-7002", "UDP-7003")))
		}
	}
	others := []*party{b.node("east", 0), b.node("west", 1), b.outsider("east")}
	asked := b.agent("east")
	allowed := 0
	const rounds, pairs = 25, 40
	for range rounds {
		files := [][]string{r.policies(), r.policies()}
		b.apply("east", files[0]...)
		b.apply("west", files[1]...)
		var attempts []attempt
		for range pairs {
			a := attempt{from: pods[r.IntN(len(pods))], to: pods[r.IntN(len(pods))], port: r.of("7001", "7002", "7003") + r.of("/tcp", "/udp")}
			switch r.IntN(8) {
			case 0:
				a.from = others[r.IntN(2)]
			case 1:
				a.to = others[r.IntN(3)]
			case 2, 3, 4:
				a.port += "6"
			}
			answers, err := asked.ExplainPolicy(t.Context(), a.question())
			b.must(err)
			a.allowed = answers[0].Allowed
			if a.allowed {
				allowed++
			}
			attempts = append(attempts, a)
		}
		b.happen(attempts...)
		if t.Failed() {
			t.Fatalf("in east:\n%s\nin west:\n%s", strings.Join(files[0], "\n"), strings.Join(files[1], "\n"))
		}
	}
	t.Logf("%d of %d were allowed", allowed, rounds*pairs)
	if allowed < rounds*pairs/5 || allowed > rounds*pairs*4/5 {
		t.Error("that tests too little")
	}
}

// policyDice writes random policies.
type policyDice struct{ *rand.Rand }

func (r policyDice) of(choices ...string) string { return choices[r.IntN(len(choices))] }

func (r policyDice) some(least int, one func() string) string {
	all := make([]string, least+r.IntN(3))
	for i := range all {
		all[i] = one()
	}
	return "[" + strings.Join(all, ", ") + "]"
}

func (r policyDice) pods() string {
	return r.of("{}", "{matchLabels: {tier: a}}", "{matchLabels: {app: p1}}", "{matchExpressions: [{key: app, operator: NotIn, values: [p0, p3]}]}",
		"{matchLabels: {io.cilium.k8s.policy.cluster: west}}", "{matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]}")
}

func (r policyDice) namespaces() string {
	return r.of("{}", "{matchLabels: {team: x}}", "{matchLabels: {kubernetes.io/metadata.name: red}}", "{matchExpressions: [{key: team, operator: DoesNotExist}]}")
}

func (r policyDice) block() string {
	return r.of("0.0.0.0/0", "'::/0'", "10.1.0.0/16", "10.2.1.0/24", "172.29.0.0/16", "'fd00:10:2::/48'")
}

func (r policyDice) port() string {
	return "{protocol: " + r.of("TCP", "UDP") + r.of("", ", port: 7001", ", port: 7002, endPort: 9000", ", port: 6000, endPort: 7002", ", port: api") + "}"
}

func (r policyDice) policies() []string {
	network := func(side string) string {
		return r.some(1, func() string {
			return "{ports: " + r.some(0, r.port) + ", " + side + ": " + r.some(0, func() string {
				return r.of("{podSelector: "+r.pods()+"}", "{podSelector: "+r.pods()+", namespaceSelector: "+r.namespaces()+"}", "{ipBlock: {cidr: "+r.block()+r.of("", ", except: [10.1.2.0/24]")+"}}")
			}) + "}"
		})
	}
	cilium := func(side string) string {
		return r.some(1, func() string {
			peers := r.of("Endpoints: ["+r.pods()+"]", "CIDR: ["+r.block()+"]", "Nodes: [{}]", "Entities: ["+r.of("all", "world", "cluster", "host", "remote-node", "cluster-mesh")+"]")
			return "{" + side + peers + r.of("", ", toPorts: [{ports: "+r.some(1, r.port)+"}]") + "}"
		})
	}
	group := func() string {
		return "{pods: {podSelector: " + r.pods() + ", namespaceSelector: " + r.namespaces() + "}}"
	}
	cluster := func(peers func() string) string {
		return r.some(0, func() string {
			protocols := r.of("", "{tcp: {destinationPort: {number: 7001}}}", "{udp: {destinationPort: {range: {start: 7002, end: 7003}}}}", "{destinationNamedPort: api}")
			return "{action: " + r.of("Accept", "Deny", "Pass") + ", " + peers() + ", protocols: [" + protocols + "]}"
		})
	}
	all := []string{
		written("NetworkPolicy", "in, namespace: red", "podSelector: "+r.pods()+", ingress: "+network("from")),
		written("NetworkPolicy", "out, namespace: blue", "podSelector: "+r.pods()+", policyTypes: [Egress], egress: "+network("to")),
		written("CiliumNetworkPolicy", "allow, namespace: blue", "endpointSelector: "+r.pods()+r.of(", ingress: "+cilium("from"), ", egress: "+cilium("to"))),
		written("CiliumClusterwideNetworkPolicy", "deny", "enableDefaultDeny: {ingress: false, egress: false}, endpointSelector: "+r.pods()+r.of(", ingressDeny: "+cilium("from"), ", egressDeny: "+cilium("to"))),
	}
	for i := range 3 {
		all = append(all, written("ClusterNetworkPolicy", fmt.Sprint("tier", i), fmt.Sprintf("tier: %s, priority: %d, subject: %s, ingress: %s, egress: %s", r.of("Admin", "Baseline"), r.IntN(2), group(),
			cluster(func() string { return "from: [" + group() + "]" }), cluster(func() string { return "to: [" + r.of(group(), "{networks: ["+r.block()+"]}") + "]" }))))
	}
	return all
}
