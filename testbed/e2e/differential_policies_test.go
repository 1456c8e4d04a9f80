package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// diffPolicies are the policies of one round.
type diffPolicies struct {
	byCluster map[string][]string
	// withDNS lists the pods whose queries go through the DNS proxy.
	withDNS []*diffPeer
	// withRanges lists the clusters that have a clientRangePolicy.
	withRanges []string
	// contested lists each pod's inspected names whose IP another name allows at L4.
	contested map[*diffPeer][]string
}

func (p diffPolicies) String() string {
	return fmt.Sprintf("policies of east:\n%s\npolicies of west:\n%s",
		policyFileOf(p.byCluster["east"]).Manifests, policyFileOf(p.byCluster["west"]).Manifests)
}

func (d diffDice) policySet() diffPolicies {
	set := diffPolicies{byCluster: map[string][]string{}, contested: map[*diffPeer][]string{}}
	kinds := []func(name string) string{
		d.networkPolicy, d.networkPolicy, d.ciliumPolicy, d.ciliumPolicy, d.l7Policy, d.l7Policy, d.authenticatingPolicy,
		d.clusterwidePolicy, d.tieredPolicy,
	}
	for _, cluster := range []string{"east", "west"} {
		for i := range 4 + d.IntN(3) {
			name := fmt.Sprint("p", i)
			if d.chance(5) {
				name += `, annotations: {causeway.io/audit: "true"}`
			}
			set.byCluster[cluster] = append(set.byCluster[cluster], pick(d, kinds)(name))
		}
		if d.chance(50) {
			set.byCluster[cluster] = append(set.byCluster[cluster], d.clientRangePolicy())
			set.withRanges = append(set.withRanges, cluster)
		}
		if d.chance(25) {
			set.byCluster[cluster] = append(set.byCluster[cluster], d.hostFirewall())
		}
	}
	for _, pod := range d.bed.resolvers {
		if d.chance(80) {
			for pair := range slices.Chunk(diffNames, 2) {
				if d.chance(50) {
					set.contested[pod] = append(set.contested[pod], pick(d, pair))
				}
			}
			set.byCluster[pod.cluster] = append(set.byCluster[pod.cluster], d.fqdnPolicy(pod, set.contested[pod]))
			set.withDNS = append(set.withDNS, pod)
		}
	}
	return set
}

// list returns least to most items in YAML's flow style.
func (d diffDice) list(least, most int, item func() string) string {
	all := make([]string, least+d.IntN(most-least+1))
	for i := range all {
		all[i] = item()
	}
	return "[" + strings.Join(all, ", ") + "]"
}

func (d diffDice) inNamespace(name string) string {
	return name + ", namespace: " + d.of("red", "red", "blue")
}

func (d diffDice) subject() string {
	return d.of("{}", "{matchLabels: {tier: web}}", "{matchLabels: {tier: db}}",
		"{matchExpressions: [{key: app, operator: In, values: [a, c, e]}]}")
}

func (d diffDice) podSelector() string {
	const anyCluster = "{key: io.cilium.k8s.policy.cluster, operator: Exists}"
	return d.of("{}", "{matchLabels: {tier: web}}", "{matchExpressions: [{key: app, operator: NotIn, values: [a, f]}]}",
		"{matchLabels: {io.cilium.k8s.policy.cluster: west}}", "{matchExpressions: ["+anyCluster+"]}",
		"{matchLabels: {tier: db}, matchExpressions: ["+anyCluster+"]}")
}

// cidr returns a CIDR around an address of the test-bed, and a list of exceptions.
func (d diffDice) cidr() (cidr, except string) {
	b := d.bed
	around := func(ipv6 bool, size int) netip.Prefix {
		p := pick(d, slices.Concat(b.pods, b.nodes[:2], b.outsiders, b.outsiders))
		if (ipv6 && p.v6.IsValid()) || !p.v4.IsValid() {
			return netip.PrefixFrom(p.v6, []int{0, 32, 48, 64, 128}[size]).Masked()
		}
		return netip.PrefixFrom(p.v4, []int{0, 8, 16, 24, 32}[size]).Masked()
	}
	size := pick(d, []int{0, 0, 1, 1, 2, 3, 4})
	block := around(b.ipv6() != d.chance(20), size)
	var holes []string
	for range d.IntN(4) {
		if hole := around(block.Addr().Is6(), 2+d.IntN(3)); hole.Bits() > block.Bits() && block.Overlaps(hole) {
			holes = append(holes, "'"+hole.String()+"'")
		}
	}
	return "'" + block.String() + "'", "[" + strings.Join(holes, ", ") + "]"
}

func (d diffDice) cidrWithExceptions() string {
	cidr, except := d.cidr()
	return "{cidr: " + cidr + ", except: " + except + "}"
}

func (d diffDice) plainCIDR() string {
	cidr, _ := d.cidr()
	return cidr
}

func (d diffDice) networkPolicy(name string) string {
	port := func() string {
		return d.of("{protocol: TCP}", "{protocol: UDP}", "{port: 6001}", "{port: web}",
			"{port: 8000, endPort: 9001}", "{port: 8443}", "{port: 30000, endPort: 30125}")
	}
	peer := func() string {
		return d.of("{podSelector: "+d.podSelector()+"}",
			"{podSelector: "+d.podSelector()+", namespaceSelector: "+d.namespaces()+"}",
			"{ipBlock: "+d.cidrWithExceptions()+"}", "{ipBlock: "+d.cidrWithExceptions()+"}",
			"{namespaceSelector: {matchLabels: {causeway.io/entity: ingress}}}")
	}
	rules := func(side string) string {
		return d.list(1, 3, func() string {
			return "{" + side + ": " + d.list(1, 3, peer) + ", ports: " + d.of("[]", d.list(1, 3, port)) + "}"
		})
	}
	ingress := "policyTypes: [Ingress], ingress: " + rules("from")
	return written("NetworkPolicy", d.inNamespace(name),
		"podSelector: "+d.subject()+", "+d.of(ingress, ingress, "policyTypes: [Egress], egress: "+rules("to")))
}

// clientRangePolicy has CIDRs that tell external clients from the addresses that
// source NAT and proxies replace them with.
func (d diffDice) clientRangePolicy() string {
	b := d.bed
	all := "'0.0.0.0/0'"
	pods := "'10.0.0.0/8'"
	client := pick(d, b.outsiders).addresses()[0]
	if b.ipv6() {
		all = "'::/0'"
		pods = "'fd00:10::/32'"
	}
	one := fmt.Sprintf("'%s/%d'", client, client.BitLen())
	if d.chance(50) {
		block := d.of(pods, one, all+", except: ["+one+"]")
		return written("NetworkPolicy", "ranges, namespace: red",
			"podSelector: {}, ingress: [{from: [{ipBlock: {cidr: "+block+"}}]}]")
	}
	return written("CiliumNetworkPolicy", "ranges, namespace: red", "endpointSelector: {}, "+d.of(
		"ingress: [{fromCIDR: ["+d.of(pods, one)+"]}, {fromEntities: [cluster]}]",
		"ingress: [{fromEntities: [all]}], ingressDeny: [{fromCIDR: ["+d.of(pods, one)+"]}]"))
}

func (d diffDice) entity() string {
	return d.of("all", "world", "world", "world-ipv4", "world-ipv6",
		"cluster", "cluster-mesh", "host", "remote-node", "ingress", "ingress")
}

// ciliumPeers takes the side "from" or "to".
func (d diffDice) ciliumPeers(side string) string {
	peers := []string{
		"Endpoints: " + d.list(1, 2, d.podSelector),
		"Entities: " + d.list(1, 3, d.entity), "Entities: " + d.list(1, 3, d.entity),
		"CIDR: " + d.list(1, 2, d.plainCIDR), "CIDRSet: " + d.list(1, 2, d.cidrWithExceptions),
		"Nodes: [{matchLabels: {kubernetes.io/hostname: " + d.of("node1", "node2") + "}}]",
	}
	if side == "to" {
		peers = append(peers, "Services: [{k8sService: {namespace: red, serviceName: "+d.of("b", "far", "shared")+"}}]")
	}
	return side + pick(d, peers)
}

func (d diffDice) ciliumRules(side string, most int) string {
	port := func() string {
		return d.of(`{port: "6001"}`, `{port: "6001", protocol: UDP}`, `{port: "8080", protocol: TCP}`,
			`{port: "8000", endPort: 9001}`, `{port: "8443"}`)
	}
	return d.list(1, most, func() string {
		return "{" + d.ciliumPeers(side) + d.of("", ", toPorts: [{ports: "+d.list(1, 3, port)+"}]") + "}"
	})
}

func (d diffDice) direction() (direction, side string) {
	if d.chance(40) {
		return "egress", "to"
	}
	return "ingress", "from"
}

func (d diffDice) ciliumSpec() string {
	direction, side := d.direction()
	allow := direction + ": " + d.ciliumRules(side, 4)
	deny := direction + "Deny: " + d.ciliumRules(side, 2)
	return d.of(allow, allow+", "+deny, direction+": [{"+side+"Entities: [all]}], "+deny,
		deny+", enableDefaultDeny: {ingress: false, egress: false}")
}

func (d diffDice) ciliumPolicy(name string) string {
	return written("CiliumNetworkPolicy", d.inNamespace(name), "endpointSelector: "+d.subject()+", "+d.ciliumSpec())
}

// authenticatingPolicy requires authentication of some of the peers that it allows.
func (d diffDice) authenticatingPolicy(name string) string {
	direction, side := d.direction()
	return written("CiliumNetworkPolicy", d.inNamespace(name), fmt.Sprintf(
		"endpointSelector: %s, %s: [{%sEndpoints: [%s], authentication: {mode: required}}, {%s}]",
		d.subject(), direction, side, d.podSelector(), d.ciliumPeers(side)))
}

func (d diffDice) clusterwidePolicy(name string) string {
	return written("CiliumClusterwideNetworkPolicy", name, "endpointSelector: "+d.subject()+", "+d.ciliumSpec())
}

func (d diffDice) hostFirewall() string {
	return written("CiliumClusterwideNetworkPolicy", "firewall",
		"nodeSelector: {matchLabels: {kubernetes.io/hostname: "+d.of("node1", "node2")+"}}, "+d.ciliumSpec())
}

func (d diffDice) httpRules() string {
	return "rules: {http: " + d.list(1, 2, func() string {
		return d.of("{method: GET}", "{method: GET}", `{path: "/admin/.*"}`, `{path: "/(old|public)/.*"}`,
			`{method: DELETE, path: "/.*/x"}`,
			`{host: "(api|cdn)\\..*"}`, `{headers: ["X-Role: admin"]}`)
	}) + "}"
}

func (d diffDice) serverNames() string {
	return "serverNames: " + d.list(1, 2, func() string {
		return `"` + pick(d, append([]string{"*"}, diffNames...)) + diffDomain + `"`
	})
}

const (
	atHTTPPort  = `ports: [{port: "8080", protocol: TCP}], `
	atHTTPSPort = `ports: [{port: "8443", protocol: TCP}], `
	terminating = "terminatingTLS: {secret: {name: pair}}, "
	originating = "originatingTLS: {secret: {name: origin}}, "
)

// l7Ports returns an entry of toPorts with L7 rules.
func (d diffDice) l7Ports() string {
	return "{" + d.of(atHTTPPort+d.httpRules(), atHTTPPort+d.httpRules(), atHTTPSPort+d.serverNames(),
		atHTTPSPort+terminating+originating+d.of("", d.serverNames()+", ")+d.httpRules()) + "}"
}

func (d diffDice) l7Policy(name string) string {
	direction, side := d.direction()
	rules := d.list(2, 3, func() string {
		return "{" + d.of(side+"Entities: [all]", d.ciliumPeers(side)) + ", toPorts: " + d.list(1, 2, d.l7Ports) + "}"
	})
	return written("CiliumNetworkPolicy", d.inNamespace(name), "endpointSelector: "+d.subject()+", "+direction+": "+rules)
}

// fqdnPolicy gives names that share an IP different rules.
func (d diffDice) fqdnPolicy(pod *diffPeer, contested []string) string {
	parts := strings.Split(pod.name, "/")
	metadata := "names-" + parts[2] + ", namespace: " + parts[1]
	certificate := terminating
	if d.chance(50) {
		metadata = metadata + ", " + inspectAnnotation
		certificate = ""
	}
	queries := d.of(`{matchPattern: "*"}`, `{matchPattern: "*`+diffDomain+`"}`, `{matchPattern: "*i*`+diffDomain+`"}`)
	rules := []string{`{toEntities: [cluster-mesh], toPorts: [{ports: [{port: "53"}], rules: {dns: [` + queries + `]}}]}`}
	for _, name := range append([]string{"gateway", "pod"}, diffNames...) {
		isContested := slices.Contains(contested, name)
		isSibling := slices.Contains(contested, siblingOf(name))
		name += diffDomain
		inspected := ", toPorts: [{" + atHTTPSPort + certificate + originating +
			"serverNames: [" + name + "], " + d.httpRules() + "}]"
		atL4 := d.of("", `, toPorts: [{ports: [{port: "8443"}]}]`)
		ports := d.of(atL4, atL4, inspected, inspected,
			", toPorts: [{"+atHTTPSPort+"serverNames: ["+name+"]}]", ", toPorts: [{"+atHTTPPort+d.httpRules()+"}]")
		if isContested {
			ports = inspected
		} else if isSibling {
			ports = atL4
		}
		if d.chance(80) || isContested || isSibling {
			rules = append(rules, "{toFQDNs: [{matchName: "+name+"}]"+ports+"}")
		}
	}
	if d.chance(70) {
		rules = append(rules, "{toEntities: ["+d.of("cluster", "cluster-mesh", "ingress")+"]}")
	}
	return written("CiliumNetworkPolicy", metadata,
		"endpointSelector: {matchLabels: {app: "+parts[2]+"}}, egress: [\n  "+strings.Join(rules, ",\n  ")+"]")
}

// tieredPolicy returns a ClusterNetworkPolicy.
func (d diffDice) tieredPolicy(name string) string {
	pods := func(selector string) string {
		return "{pods: {podSelector: " + selector + ", namespaceSelector: " + d.namespaces() + "}}"
	}
	rules := func(peers func(action string) string) string {
		return d.list(1, 3, func() string {
			action := d.of("Accept", "Deny", "Pass")
			protocols := d.of("", "", "{tcp: {destinationPort: {number: 8080}}}",
				"{udp: {destinationPort: {range: {start: 6000, end: 6001}}}}")
			return "{action: " + action + ", " + peers(action) + ", protocols: [" + protocols + "]}"
		})
	}
	ingress := rules(func(string) string { return "from: [" + pods(d.podSelector()) + "]" })
	egress := rules(func(action string) string {
		peers := []string{pods(d.podSelector()), "{networks: [" + d.plainCIDR() + "]}", "{nodes: {}}"}
		if action == "Accept" {
			peers = append(peers, "{domainNames: ["+pick(d, diffNames)+diffDomain+"]}")
		}
		return "to: [" + pick(d, peers) + "]"
	})
	return written("ClusterNetworkPolicy", name,
		fmt.Sprintf("tier: %s, priority: %d, subject: %s, ingress: %s, egress: %s",
			d.of("Admin", "Baseline"), d.IntN(2), pods(d.subject()), ingress, egress))
}
