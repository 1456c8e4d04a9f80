package statefile

// kinds declares the files that are read with Load, by their paths in the state directory.
// docs/develop/formats.md#saved-state has these, and the keys and markers that other packages read.
var kinds = map[string]kind{
	// Decisions.
	"policies.json":           {wait, "pods wait for the policies in etcd"},
	"gateway-objects.json":    {wait, "gateway changes wait for the objects in etcd"},
	"decided-boundaries.json": {wait, "the Services that only peers declare wait for the boundaries in etcd"},
	"cluster-drain.json":      {ignore, "etcd decides whether the cluster is drained"},
	"host-services.json":      {stop, "remove it, and repeat clustermesh service expose"},
	"peers/_intent/intent.json": {
		ignore, "the scopes and disconnects come from the saved peers, etcd and the other nodes",
	},

	// Caches.
	"gateway-rows.json":         {wait, "Services wait for their access controls from etcd"},
	"peers/CLUSTER/record.json": {ignore, "that peer stays disconnected until etcd is read"},
	"handover.json":             {wait, "the node is in standby until it has read the API server"},
	"backends.json":             {ignore, "withdrawing the previous agent's pods and backends needs etcd"},
	"unreachable.json":          {ignore, "unreachable nodes are found again by probes"},
	"proven-nodes.json":         {ignore, "peers' nodes prove their IPs again"},
	"history.json":              {ignore, "this node's earlier events are lost"},
	"outages.json":              {ignore, "the timeouts of connections to dead nodes start again"},
	"boundaries.json": {
		stop, "remove it to start without the Services' boundaries, " +
			"after which causeway.io/only-clusters may not hold on this node until it has read the Services",
	},

	// Facts about the node.
	"freed-ips.json":      {ignore, "the IPs of earlier pods may be reused sooner"},
	"reached.json":        {ignore, "a new peer may get addresses that this node has not used since"},
	"endpoints.json":      {stop, "remove it to start without its endpoints"},
	"vxlan-conflict.json": {stop, "remove it"},
}
