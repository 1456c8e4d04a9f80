package dashboards

func mesh() dashboard {
	const (
		pair  = "source_cluster, destination_cluster"
		arrow = "{{source_cluster}} → {{destination_cluster}}"
		link  = "{{from}} → {{cluster}}"
		sent  = "causeway_cluster_sent_bytes_total"
	)
	// PromQL cannot compare two labels, so this subtracts the pairs that are equal.
	between := func(sum string) string {
		return sum + " unless on (" + pair + `) label_replace(label_replace(INFO, "source_cluster", "$1", "cluster", "(.*)"), "destination_cluster", "$1", "cluster", "(.*)")`
	}
	return dashboard{
		name: "Mesh", description: "Clusters, the links between them, and the traffic on those links.",
		agents: inClusters, variables: []variable{clusterVariable},
		rows: []row{
			section("",
				stat("Clusters", count, "Clusters that the agents know, including peers that are not scraped.", "count(count by (cluster) (causeway_nodes HERE))"),
				stat("Agents", count, "Agents that Prometheus scrapes.", "count(INFO)"),
				stat("Nodes down", count, "Nodes or agents anywhere in the mesh that are suspected or dead. Run clustermesh members.",
					orZero(`sum(max by (cluster, state) (causeway_nodes{state=~"suspect|dead|agent-down"} HERE))`)).redFrom(1),
				stat("Links down", count, "Directed links between clusters that at least one node cannot use. Run clustermesh troubleshoot PEER.",
					orZero("sum(1 - min by (from, cluster) (causeway_peer_connected WITH_FROM))")).redFrom(1),
				stat("Problems", count, "Problems on all nodes. Run clustermesh status.", "sum(causeway_problems HERE)").redFrom(1),
				stat("Cross-cluster traffic", bytesRate, "What the selected clusters send to other clusters.", orZero("sum("+between(rate(pair, sent))+")")),
			),
			section("Traffic between clusters",
				graph("Throughput", bytesRate, "IP bytes that each selected cluster sends to each peer, without tunnel overhead.", query{between(rate(pair, sent)), arrow}).stack(),
				graph("New connections", perSecond, "Connections that each selected cluster opens to each peer.", query{between(rate(pair, "causeway_cluster_connections_total")), arrow}).stack(),
				table("Data transferred", "Sent", size, "Bytes in the time range, including traffic within a cluster.", total(pair, sent)),
				graph("WireGuard throughput", bytesRate, "Encrypted bytes by the cluster of the receiving node, including tunnel overhead.",
					query{"sum by (from, cluster) (rate(causeway_wireguard_transmitted_bytes_total[]) WITH_FROM)", link}),
			),
			section("Links",
				graph("Connected nodes", ratio, "Share of a cluster's nodes whose traffic reaches a peer and returns.", query{"avg by (from, cluster) (causeway_peer_connected WITH_FROM)", link}).wide(8),
				graph("Round-trip time", seconds, "Probe RTT over the pod network, averaged over nodes.", query{"avg by (from, cluster) (causeway_peer_round_trip_seconds WITH_FROM)", link}).wide(8),
				graph("Packet loss", ratio, "Probes lost on the way to a peer, at the worst node.", query{`max by (from, cluster) (causeway_peer_lost_ratio{direction="out"} WITH_FROM)`, link}).wide(8),
				graph("Path MTU", "none", "The smallest MTU for pod traffic to a peer's nodes, in bytes.", query{"min by (from, cluster) (causeway_tunnel_mtu_bytes WITH_FROM)", link}),
				graph("etcd reachability", ratio, "Share of a cluster's nodes that reach each cluster's etcd.", query{"avg by (from, cluster) (causeway_store_connected WITH_FROM)", link}),
			),
			section("Nodes",
				graph("Nodes by state", count, "Liveness as gossip reports it.", query{"max by (cluster, state) (causeway_nodes HERE)", "{{cluster}} {{state}}"}),
				table("Problems by node", "Problems", count, "Select a node to open its dashboard.", "max by (cluster, node) (causeway_problems WITH_NODE)").
					linking("node", "node", "var-cluster=${__data.fields.cluster}&var-node=${__data.fields.node}"),
			),
		},
	}
}
