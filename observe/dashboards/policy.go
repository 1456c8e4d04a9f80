package dashboards

func policy() dashboard {
	const (
		selected = `source_namespace=~"$source_namespace", destination_namespace=~"$destination_namespace"`
		denied   = "hubble_policy_verdicts_total{" + selected + `, action="dropped"}`
		allowed  = "hubble_policy_verdicts_total{" + selected + `, action=~"forwarded|redirected"}`
		audited  = "hubble_policy_verdicts_total{" + selected + `, action="audit"}`
		queries  = `hubble_dns_queries_total{source_namespace=~"$source_namespace"}`
		// The client is the destination of a response.
		responses = `hubble_dns_responses_total{destination_namespace=~"$source_namespace"}`
	)
	return dashboard{
		name: "Policy", description: "Network policy verdicts, other drops, and DNS.",
		agents: inClusters,
		variables: []variable{
			clusterVariable,
			{name: "source_namespace", label: "Source namespace", query: "label_values(hubble_flows_processed_total, source_namespace)"},
			{name: "destination_namespace", label: "Destination namespace", query: "label_values(hubble_flows_processed_total, destination_namespace)"},
		},
		rows: []row{
			section("",
				stat("Allowed", perSecond, "Connections, requests and DNS queries that a policy allowed.", orZero(rate("", allowed))).wide(6),
				stat("Denied", perSecond, "Run clustermesh observe --verdict dropped to see each one.", orZero(rate("", denied))).redFrom(0.01).wide(6),
				stat("Audited", perSecond, "Forwarded, but a policy in audit mode would deny it.", orZero(rate("", audited))).redFrom(0.01).wide(6),
				stat("Workloads denied", count, "Source workloads with a denial in the time range.", orZero("count("+total("source, source_cluster", denied)+")")).wide(6),
			),
			section("Verdicts",
				graph("By action", perSecond, "Egress is the client's end of a connection, and ingress the server's.",
					query{rate("direction, action", "hubble_policy_verdicts_total{"+selected+"}"), "{{direction}} {{action}}"}).stack(),
				graph("Denials by policy", perSecond, "For a default deny, each policy that isolates the pod counts.",
					query{top(10, rate("policy", "causeway_policy_verdicts_total{"+selected+`, action="dropped"}`)), "{{policy}}"}),
				table("Denied and audited traffic", "Verdicts", count, "Who was denied by which policy in the time range.",
					top(50, total("action, policy, source, source_cluster, destination, destination_cluster", "causeway_policy_verdicts_total{"+selected+`, action=~"dropped|audit"}`))).wide(columns),
			),
			section("Drops",
				graph("By reason", perSecond, "Policy denials and packets that the datapath dropped.", query{rate("reason", "hubble_drop_total{"+selected+"}"), "{{reason}}"}).stack(),
				graph("By workload", perSecond, "The pairs with the most drops.", query{top(10, rate("source, destination", "hubble_drop_total{"+selected+"}")), "{{source}} → {{destination}}"}),
			),
			section("DNS",
				graph("Responses", perSecond, "To clients in the source namespaces, by response code.", query{rate("rcode", responses), "{{rcode}}"}).stack().wide(8),
				table("Top clients", "Queries", count, "Queries in the time range.", top(20, total("source", queries))).wide(8),
				table("Denied clients", "Queries", count, "Queries that a DNS rule denied in the time range. clustermesh observe has the names.",
					top(20, total("source", `hubble_dns_queries_total{source_namespace=~"$source_namespace", rcode="Policy denied"}`))).wide(8),
			),
		},
	}
}
