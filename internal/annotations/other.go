package annotations

var policies = []string{
	"NetworkPolicy", "ClusterNetworkPolicy", "CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy",
}

var otherGroups = []Group{
	{ID: "policy", On: policies, Rows: []Row{
		{Names: "causeway.io/audit", Values: "`\"true\"`, `\"false\"` (default)",
			Meaning: "Count denials [without enforcing them](default-deny.md)"},
		{Names: "causeway.io/share", Values: "Cluster names, separated by commas, or `*`",
			Meaning: "[Share the policy](policy.md#shared-policies) with those peers"},
		{Names: "causeway.io/tls-inspection",
			Values:  "`\"true\"`, `all`, `\"false\"` (default)",
			Meaning: "Issue certificates for [TLS inspection](policy.md#tls-inspection)"},
		{Names: "causeway.io/fqdn-gateways", Values: "`\"true\"`, `\"false\"` (default)",
			Meaning: "`toFQDNs` rules also allow their names [at Gateways](policy.md#gateways-by-name)"},
	}},
	{ID: "other", On: []string{"Namespace"}, Rows: []Row{
		{Names: "clustermesh.cilium.io/global", Restricts: true,
			Values:  "`\"true\"` (default), `\"false\"`",
			Meaning: "With `\"false\"`, a Namespace is [local](share.md#local-namespaces)"},
		{Names: "causeway.io/boot-namespaces", Values: "Namespaces, separated by commas",
			Meaning: "On the Namespace `kube-system`: their pods [start without " +
				"etcd](cni.md#pods-without-etcd)"},
		{Names: "causeway.io/export-services", Values: "`*`, or a label selector",
			Meaning: "On a Namespace: [export its Services](share.md#exporting-a-namespace)"},
	}},
	{ID: "other", On: []string{"Service"}, Rows: []Row{
		{Names: "causeway.io/external-host", Values: "A DNS name",
			Meaning: "A Service's backends are [that name's addresses](share.md#by-dns-name)"},
	}},
	{ID: "other", On: []string{"Pod"}, Rows: []Row{
		{Names: "causeway.io/sidecar", Values: "`\"true\"`, `\"false\"` (detected by default)",
			Meaning: "Whether a Pod has a [sidecar proxy](services.md#sidecars)"},
	}},
	{ID: "other", On: []string{"Secret"}, Rows: []Row{
		{Names: "causeway.io/rotate", Values: "Any",
			Meaning: "A new value on a CA's Secret [rotates the CA](workload-identity.md#certificate-authorities)"},
	}},
	{ID: "managed", Managed: true, Rows: []Row{
		{Names: "causeway.io/generated-for causeway.io/generated-digest",
			Meaning: "On a load balancer's Service: its owner, and a hash of its contents"},
		{Names: "state.causeway.io/shared-policies",
			Meaning: "On the Service `causeway-peering`, while the cluster enforces a peer's policy"},
		{Names: "causeway.io/config",
			Meaning: "On pod templates: a hash of the configuration, so that a change replaces the pods"},
		{Names: "causeway.io/installer",
			Meaning: "On the agents' DaemonSet: the version of its image, or else of the CLI that chose it"},
		{Names: "causeway.io/purged",
			Meaning: "On the Namespace `kube-system`: when an installation was purged"},
		{Names: "causeway.io/retried",
			Meaning: "On etcd's StatefulSet, to make its controller retry"},
		{Names: "causeway.io/heartbeat causeway.io/keep",
			Meaning: "On a connectivity test's Namespace, while it must not be deleted"},
		{Names: "causeway.io/owner", Meaning: "On an AgentQuery: the user who created it"},
	}},
}
