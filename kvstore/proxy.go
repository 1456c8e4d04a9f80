package kvstore

// MaxProxies is how many proxies a etcd.Shared considers. It uses two, so at most
// this many nodes of a cluster watch a peer's etcd, and normally two.
const MaxProxies = 4

// Proxy is a node of the local cluster that may forward a peer's etcd.
type Proxy struct {
	Node string
	// Address is the node's host:port.
	Address string
	// Self marks the local node.
	Self bool
}
