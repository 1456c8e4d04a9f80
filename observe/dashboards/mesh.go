package dashboards

func mesh() dashboard {
	const (
		pair  = "source_cluster, destination_cluster"
		arrow = "{{source_cluster}} → {{destination_cluster}}"
		sent  = "causeway_cluster_sent_bytes_total"
	)
	// PromQL cannot compare two labels, so this subtracts the pairs that are equal.
	between := func(sum string) string {
		return sum + " unless on (" + pair + `) label_replace(label_replace(INFO, "source_cluster", "$1", "local_cluster", "(.*)"), "destination_cluster", "$1", "local_cluster", "(.*)")`
	}
	// link aggregates a value of each agent by its cluster and the one in the label to.
	link := func(aggregation, to, value string) query {
		return query{aggregation + " by (local_cluster, " + to + ") (" + value + " WITH_FROM)", "{{local_cluster}} → {{" + to + "}}"}
	}
	return dashboard{
		name: "Mesh", description: "Clusters, the links between them, and the traffic on those links.",
		agents: inClusters, variables: []variable{clusterVariable},
		rows: []row{
			section("",
				stat("Clusters", count, "Clusters that the agents know, including peers that are not scraped.", "count(count by (node_cluster) (causeway_nodes HERE))"),
				stat("Agents", count, "Agents that Prometheus scrapes.", "count(INFO)"),
				stat("Nodes down", count, "Nodes or agents anywhere in the mesh that are suspected or dead. Run clustermesh members.",
					orZero(`sum(max by (node_cluster, state) (causeway_nodes{state=~"suspect|dead|agent-down"} HERE))`)).redFrom(1),
				stat("Links down", count, "Directed links between clusters that at least one node cannot use. Run clustermesh troubleshoot PEER.",
					orZero("sum(1 - min by (local_cluster, peer_cluster) (causeway_peer_connected WITH_FROM))")).redFrom(1),
				stat("Problems", count, "Problems on all nodes. Run clustermesh status.", "sum(causeway_problems HERE)").redFrom(1),
				stat("Cross-cluster traffic", bytesRate, "What the selected clusters send to other clusters.", orZero("sum("+between(rate(pair, sent))+")")),
			),
			section("Traffic between clusters",
				graph("Throughput", bytesRate, "IP bytes that each selected cluster sends to each peer, without tunnel overhead.", query{between(rate(pair, sent)), arrow}).stack(),
				graph("New connections", perSecond, "Connections that each selected cluster opens to each peer.", query{between(rate(pair, "causeway_cluster_connections_total")), arrow}).stack(),
				table("Data transferred", "Sent", size, "Bytes in the time range, including traffic within a cluster.", total(pair, sent)),
				graph("WireGuard throughput", bytesRate, "Encrypted bytes by the cluster of the receiving node, including tunnel overhead.",
					link("sum", "node_cluster", "rate(causeway_wireguard_transmitted_bytes_total[])")),
			),
			section("Links",
				graph("Connected nodes", ratio, "Share of a cluster's nodes whose traffic reaches a peer and returns.", link("avg", "peer_cluster", "causeway_peer_connected")).wide(8),
				graph("Round-trip time", seconds, "Probe RTT over the pod network, averaged over nodes.", link("avg", "peer_cluster", "causeway_peer_round_trip_seconds")).wide(8),
				graph("Packet loss", ratio, "Probes lost on the way to a peer, at the worst node.", link("max", "peer_cluster", `causeway_peer_lost_ratio{direction="out"}`)).wide(8),
				graph("Path MTU", "none", "The smallest MTU for pod traffic to a peer's nodes, in bytes.", link("min", "node_cluster", "causeway_tunnel_mtu_bytes")),
				graph("etcd reachability", ratio, "Share of a cluster's nodes that reach each cluster's etcd.", link("avg", "store_cluster", "causeway_store_connected")),
			),
			section("Nodes",
				graph("Nodes by state", count, "Liveness as gossip reports it.", query{"max by (node_cluster, state) (causeway_nodes HERE)", "{{node_cluster}} {{state}}"}),
				table("Problems by node", "Problems", count, "Select a node to open its dashboard.", "max by (local_cluster, node) (causeway_problems WITH_NODE)").
					linking("node", "node", "var-cluster=${__data.fields.local_cluster}&var-node=${__data.fields.node}"),
			),
		},
	}
}
