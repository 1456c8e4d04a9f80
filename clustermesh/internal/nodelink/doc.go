// Package nodelink is the transport of the peering port (7958) and of a CA
// holder's port (7968). It authenticates both ends of a connection, limits
// connections, and routes them by TLS server name:
//
//	peering.CLUSTER.causeway         the peering API, which an agent without the
//	                                 CA key passes through to a CA holder
//	flows.peering.CLUSTER.causeway   the node server: flows, and other requests
//	                                 that only this node can answer
//	etcd.peering.CLUSTER.causeway    the node's proxy for peers' etcds
//	tunnel.peering.CLUSTER.causeway  a passed-through connection, at a CA holder
//
// A server starts at [Server] or [ServeHolder], and a client at [Dialer]. Both
// use the process's [Authenticator].
//
// The package does not read etcd, and knows neither tokens nor peer records. The
// gRPC services and their messages belong to package peering.
package nodelink

// ServerName returns the name in a cluster's peering API certificates, which
// only its CA signs.
func ServerName(cluster string) string { return "peering." + cluster + ".causeway" }

// nodeServerName selects the node server.
func nodeServerName(cluster string) string { return "flows." + ServerName(cluster) }

// ProxyServerName selects a node's etcd proxy.
func ProxyServerName(cluster string) string { return "etcd." + ServerName(cluster) }

// tunnelServerName marks a connection that an agent passes through to a CA holder.
func tunnelServerName(cluster string) string { return "tunnel." + ServerName(cluster) }

// servedByNode reports whether the agent itself serves a TLS server name.
func servedByNode(cluster, name string) bool {
	return name == nodeServerName(cluster) || name == ProxyServerName(cluster)
}
