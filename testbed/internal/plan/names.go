package plan

import (
	"path/filepath"
)

const BridgeName = "br0"

const UplinkName = "eth0" // the underlay interface of a node or etcd

// WorldDomain is a zone served only by the external DNS server.
const WorldDomain = "world.example"

const WorldWeb = "www." + WorldDomain

// ScaleNamespace contains all objects that the scale benchmark creates.
const ScaleNamespace = "scale"

// Cgroups, below the bed's own directory in the cgroup2 file system.
func CgroupNode(cluster, n string) string { return filepath.Join(cluster, n) }

func CgroupAgent(cluster, n string) string {
	return filepath.Join(cluster, n, "agent")
}

func CgroupWireGuard(cluster, n string) string {
	return filepath.Join(cluster, n, "wireguard")
}

func CgroupProxy(cluster, n string) string {
	return filepath.Join(cluster, n, "proxy")
}

func CgroupPod(cluster, n, pod string) string { return filepath.Join(cluster, n, "pods", pod) }

func CgroupKVStore(cluster string) string { return filepath.Join(cluster, "kvstore", "server") }
