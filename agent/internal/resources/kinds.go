package resources

// A kind explains a resource to an operator.
type kind struct {
	// effect completes "at the limit, ...", and advice is an imperative.
	effect, advice string
	// bestEffort is as in api.ResourceUsage. It needs no effect or advice.
	bestEffort bool
	// ownProblem means that its owner reports a shortage, as one that only degrades
	// the node. It needs no effect or advice.
	ownProblem bool
}

const (
	overShare        = ", first those of a client that is over its share"
	raiseConnections = "check that client for leaked connections, or raise --max-connections (maps.connections)"
)

// kinds has every resource, by name. Each needs a row in docs/use/sizing.md.
var kinds = map[string]kind{
	// Connection tables.
	"nat-connections": {
		effect: "new connections to node ports, load balancer IPs and, from sandboxes, to Services are refused" + overShare,
		advice: raiseConnections,
	},
	"policy-connections": {
		effect: "new connections from and to pods with a policy are refused" + overShare,
		advice: raiseConnections,
	},
	"redirected-connections": {
		effect: "new connections and queries under L7 and DNS rules are refused" + overShare,
		advice: raiseConnections,
	},
	"masqueraded-connections": {
		effect: "nftables masquerades new connections, which is slower",
		advice: raiseConnections,
	},
	"nat-ports": {
		effect: "new external connections to the busiest backend on another node are refused" + overShare,
		advice: "add backends, use externalTrafficPolicy: Local, or narrow the sysctl net.ipv4.ip_local_port_range",
	},

	// Other BPF maps.
	"fqdn-addresses": {
		effect: "a pod over its share loses its oldest unused addresses, or gets SERVFAIL",
		advice: "allow that pod's destinations by CIDR, or spread its work over more pods",
	},
	"udp-sockets": {
		effect: "further UDP sockets are not moved when their backend is removed",
		advice: "check that pod for a socket leak",
	},
	"affinity-sessions": {
		effect: "the least recently seen clients may get another backend",
		advice: "shorten sessionAffinityConfig's timeout, or spread the clients over more nodes",
	},
	"host-ips": {
		effect: "further IPs do not serve external clients",
		advice: "remove unused IPs from the node",
	},
	"nodes": {
		effect: "further nodes are unreachable",
		advice: "connect fewer clusters",
	},
	"alias-ranges": {
		effect: "further CIDRs of overlapping peers are unreachable",
		advice: "connect fewer overlapping clusters",
	},
	"learned-addresses": {
		effect: "further pods are unreachable until the agent has synced",
		advice: "restore the agent's connection to etcd",
	},
	"l7-frontends": {
		effect: "further L7 Services are not programmed",
		advice: "use L7 balancing for fewer Services",
	},
	// Further ports choose their backends at random.
	"maglev-pages": {ownProblem: true},
	"source-ranges": {
		effect: "clients in further ranges are rejected",
		advice: "merge the CIDRs of loadBalancerSourceRanges",
	},
	"gateway-addresses": {
		effect: "further addresses are unreachable",
		advice: "use fewer Gateways",
	},
	"gateway-ports": {
		effect: "further listeners are unreachable",
		advice: "use fewer Gateways or listeners",
	},
	"peer-exports": {
		effect: "further exports stay hidden",
		advice: "narrow the peers' scopes",
	},
	"policy-rules": {
		effect: "pods whose rules do not fit are denied all traffic",
		advice: "use fewer peers and port ranges in policies",
	},
	"policy-matches": {
		effect: "further peers or pods are denied",
		advice: "use fewer distinct selectors in policies",
	},
	"policy-identities": {
		effect: "no selector allows further identities",
		advice: "remove labels that are unique to each pod",
	},
	"policy-cidrs": {
		effect: "pods with further CIDRs are denied all traffic",
		advice: "merge the CIDRs in policies",
	},
	"policy-node-ips": {
		effect: "policies treat further node IPs as world",
		advice: "allow them by CIDR",
	},
	// If a cached DNS answer is lost, a new FQDN rule applies only once the pod resolves the
	// name again. The kernel evicts the least recently seen flow summaries, history, denials
	// and affinity sessions without counting them, so those report no losses.
	"dns-answers":      {bestEffort: true},
	"flow-connections": {bestEffort: true},
	"flow-summaries":   {bestEffort: true},
	"policy-history":   {bestEffort: true},
	"policy-denials":   {bestEffort: true},

	// Proxies.
	"proxy-connections": {
		effect: "the L7 proxy closes the heaviest client's idle connections, or rejects new ones",
		advice: "check that client for a connection leak, or raise companions.memory or the agent's open file limit",
	},
	"gateway-connections": {
		effect: "the gateway proxy closes the heaviest client's idle connections, or rejects new ones",
		advice: "limit that client, add nodes, or raise companions.memory or the agent's open file limit",
	},
	"dns-queries": {
		effect: "the heaviest pod's oldest pending queries get SERVFAIL",
		advice: "look in that pod's flows for the names that get no response",
	},

	// The node and the cluster.
	"alias-pool": {bestEffort: true}, // only connect fails, and says why
	"masquerade-ports": {
		effect: "new connections to one external address and port fail",
		advice: "reuse connections, spread the clients over more nodes, or add the destination to masquerade.exclude",
	},
	"nf-conntrack": {
		effect: "new connections through the node's network stack fail",
		advice: "look for a connection leak, or raise the sysctl net.netfilter.nf_conntrack_max",
	},
	"pod-ips": {
		effect: "new pods do not start on this node",
		advice: "run fewer pods on it, or give it a larger pod CIDR",
	},
	"identities": {
		effect: "pods with new label sets do not start",
		advice: "remove labels that are unique to each pod",
	},
}
