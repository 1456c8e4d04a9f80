package annotations

var (
	// A ServiceExport has a Service's annotations in spec.exportedAnnotations.
	services = []string{"Service", "ServiceExport"}
	boolean  = []string{"true", "false"}
)

var serviceGroups = []Group{
	{ID: "global", On: services, Use: Published, Rows: []Row{
		{Names: "service.cilium.io/global", Choices: boolean,
			Values:  "`\"true\"`, `\"false\"` (default)",
			Meaning: "Merge with the global Services of the same namespace and name in other clusters"},
		{Names: "service.cilium.io/shared", Choices: boolean,
			Values:  "`\"true\"` (default), `\"false\"`",
			Meaning: "Offer this cluster's backends to other clusters. No effect unless global"},
		{Names: "service.cilium.io/affinity",
			Choices: []string{"none", "local", "remote", "nearest"},
			Values:  "`none` (default), `local`, `remote`, `nearest`",
			Meaning: "Which clusters to prefer while they have backends. `nearest` goes [by RTT](failover.md#cluster-selection)"},
		{Names: "service.cilium.io/global-sync-endpoint-slices", Choices: boolean,
			Values: "`\"true\"` (default if headless), `\"false\"` (default)",
			Meaning: "On Kubernetes, [mirror remote endpoints](examples.md#mirrored-endpointslices) into " +
				"EndpointSlices for DNS and other consumers. " +
				"`\"true\"` requires `global: \"true\"`"},
		{Names: "causeway.io/dead-backend-timeout", Values: "1s to 1h, 0s for none (10s)",
			Meaning: "How long a backend's node or cluster must be dead before [open connections are " +
				"reset](failover.md#open-connections). Also applies without `global`"},
		{Names: "io.cilium/global-service", Replacement: "service.cilium.io/global",
			Values: "As above", Meaning: "Legacy names. The current name takes precedence"},
		{Names: "io.cilium/shared-service", Replacement: "service.cilium.io/shared"},
		{Names: "io.cilium/service-affinity", Replacement: "service.cilium.io/affinity"},
	}},
	{ID: "clusters", On: []string{"Service", "ServiceExport", "Gateway", "Ingress"}, Use: Published, Rows: []Row{
		{Names: "causeway.io/clusters",
			Values:  "`\"east=90,west=10\"`; weights 0 to 1000000, not all 0",
			Meaning: "Split traffic by weight. A cluster's share does not depend on its number of backends"},
		{Names: "causeway.io/failover", Values: "`\"east,west,north\"`",
			Meaning: "Use the first cluster that has a ready backend"},
		{Names: "causeway.io/failover-strict", Choices: []string{"true", "false"},
			Values:  "`\"true\"`, `\"false\"` (default)",
			Meaning: "Keep that order even if requests fail, and reset the standby's connections on failback, for an [active-passive](failover.md#active-passive-services) Service"},
	}},
	{ID: "spillover", On: []string{"Service", "ServiceExport"}, Use: Published, Rows: []Row{
		{Names: "causeway.io/min-ready", Values: "`\"1%\"` to `\"100%\"`, or `\"1\"` to `\"100000\"` pods",
			Meaning: "With fewer ready pods, a cluster keeps a proportional share, and the next takes the rest"},
	}},
	{ID: "fleet", On: []string{"Service", "ServiceExport"}, Use: Published, Rows: []Row{
		{Names: "causeway.io/prefer", Values: "Label keys, such as `\"cluster,region\"`",
			Meaning: "[Prefer the clusters](failover.md#preferences) that share these labels with the client's, in order"},
		{Names: "causeway.io/only-clusters", Restricts: true, Values: "A selector, such as `\"area=eu\"`",
			Meaning: "A [boundary](failover.md#boundaries): never use backends in other clusters, even if none is left"},
	}},
	{ID: "maglev", On: services, Use: Published, Rows: []Row{
		{Names: "service.cilium.io/lb-algorithm", Choices: []string{"random", "maglev"},
			Values: "`random`, `maglev`; by default the cluster's", Meaning: "How a backend is selected for external clients"},
	}},
	{ID: "l7", On: services, Use: Published, Rows: []Row{
		{Names: "service.cilium.io/lb-l7", Choices: []string{"enabled", "disabled"},
			Values: "`disabled` (default), `enabled`", Meaning: "Balance requests instead of connections"},
		{Names: "causeway.io/l7-external", Choices: boolean,
			Values: "`\"false\"` (default), `\"true\"`",
			Meaning: "Apply `lb-l7` and mesh routes at [node ports and load balancer IPs](l7.md#external-clients) " +
				"too"},
		{Names: "service.cilium.io/lb-l7-algorithm",
			Choices: []string{"round_robin", "least_request", "least_latency", "random"},
			Values:  "`round_robin` (default), `least_request`, [`least_latency`](l7.md#balancing-by-latency), `random`",
			Meaning: "Load balancing algorithm"},
		{Names: "causeway.io/l7-hash", Values: "`header:NAME`, `cookie:NAME`",
			Meaning: "Send requests with the same value to the same backend. Excludes `lb-l7-algorithm`"},
		{Names: "causeway.io/l7-health", Values: "`http:/PATH`, `grpc`, `grpc:SERVICE`, `tcp`",
			Meaning: "Active [health check](l7.md#health-checks): a GET that returns 2xx or 3xx, `grpc.health.v1`, or a " +
				"TCP connect"},
		{Names: "causeway.io/l7-health-interval",
			Values: "100ms to 5m (2s, or the timeout if longer)", Meaning: "Time between checks"},
		{Names: "causeway.io/l7-health-timeout",
			Values:  "10ms to the interval (1s, or the interval if shorter, plus 6 RTTs to the backend's cluster)",
			Meaning: "Timeout of one check. A configured value applies at any RTT"},
		{Names: "causeway.io/l7-retries", Values: "0 to 10 (2)",
			Meaning: "Attempts after the first"},
		{Names: "causeway.io/l7-retry-on", Values: "`unavailable` (unset)",
			Meaning: "Also [retry gRPC calls](l7.md#grpc-retries) that fail with `UNAVAILABLE`"},
		{Names: "causeway.io/l7-retry-budget", Values: "`\"0%\"` to `\"100%\"` (20%)",
			Meaning: "Retries as a share of all requests. Ten per second are always allowed"},
		{Names: "causeway.io/l7-try-timeout", Values: "1ms to 24h, 0s for none (none)",
			Meaning: "Time for one backend to start its response. At most `l7-timeout`"},
		{Names: "causeway.io/l7-timeout", Values: "1ms to 24h, 0s for none (none)",
			Meaning: "Time for the whole request"},
		{Names: "causeway.io/l7-idle-timeout", Values: "1s to 24h, 0s for none (none)",
			Meaning: "Idle time of an HTTP/1 body or stream, or a WebSocket"},
		{Names: "causeway.io/l7-max-connections", Values: "1 to 1000000 (16384)",
			Meaning: "Connections from one node's proxy to one backend. WebSockets, other upgrades and NTLM or " +
				"Negotiate connections do not count"},
		{Names: "causeway.io/l7-max-pending", Values: "0 to 1000000 (1024)",
			Meaning: "Requests queued once that limit is reached. 0 disables the queue; Envoy gets 1, which it " +
				"needs to connect"},
		{Names: "causeway.io/l7-outlier-failures", Values: "0 to 1000 (5)",
			Meaning: "Consecutive failures that [eject a backend](l7.md#backend-selection). 0 disables that and [failover by results](failover.md#failover-by-results)"},
		{Names: "causeway.io/l7-eject-for", Values: "100ms to 1h (10s)",
			Meaning: "Length of the first ejection. Repeated ejections grow until they reach 5 minutes"},
		{Names: "causeway.io/l7-max-ejected", Values: "`\"0%\"` to `\"100%\"` (50%)",
			Meaning: "Share of backends that may be ejected"},
		{Names: "causeway.io/l7-slow-start", Values: "1ms to 1h, 0s for none (none)",
			Meaning: "Ramp-up time of a new backend. While a cluster has only new ones, the next takes the rest"},
	}},
	{ID: "exposure", On: []string{"Service"}, Use: Local, Rows: []Row{
		{Names: "service.cilium.io/type", Values: "`ClusterIP`, `NodePort`, `LoadBalancer`; by default all",
			Meaning: "On Kubernetes, serve only this kind of address, and `spec.externalIPs`"},
	}},
	{ID: "managed", On: services, Use: Published, Managed: true, Rows: []Row{
		{Names: "causeway.io/import causeway.io/export",
			Meaning: "On a Service that is [derived from ServiceExports](../develop/formats.md#mcs-exports)"},
	}},
	// Each Meaning is also part of the warning.
	{ID: "unimplemented", On: services, Use: Unimplemented, Rows: []Row{
		{Names: "service.cilium.io/forwarding-mode",
			Meaning: "direct server return is not available"},
		{Names: "service.cilium.io/node service.cilium.io/node-selector",
			Meaning: "no node serves its node ports, load balancer IPs or external IPs, unless Cilium itself does"},
		{Names: "service.cilium.io/proxy-delegation",
			Meaning: "traffic goes directly to the backends"},
		{Names: "service.cilium.io/src-ranges-policy",
			Meaning: "loadBalancerSourceRanges cannot be a deny list, and admits no client if the value is deny"},
		{Names: "service.cilium.io/weight",
			Meaning: "all backends of a cluster have the same weight"},
	}},
}
