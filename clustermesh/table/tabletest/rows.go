package tabletest

import (
	"net/netip"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// Shop returns a cluster's declaration of the service default/shop.
func Shop(cluster string, id uint8, ip string, change ...func(*lb.Service)) lb.Service {
	s := lb.Service{
		Cluster: cluster, ClusterID: id, Name: lb.Name{Namespace: "default", Name: "shop"}, Global: true, Shared: true,
		Affinity:   lb.AffinityNone,
		ClusterIPs: []netip.Addr{netip.MustParseAddr(ip)},
		Ports:      []lb.ServicePort{{Protocol: l4.TCP, Port: 80, TargetPort: 8080}},
		Selector:   map[string]string{"app": "shop"},
	}
	for _, c := range change {
		c(&s)
	}
	return s
}

// Backend returns a backend of default/shop with the given cluster and IP.
func Backend(cluster string, id uint8, ip string) lb.Backend {
	return lb.Backend{
		Cluster: cluster, ClusterID: id, Service: lb.Name{Namespace: "default", Name: "shop"},
		Address: netip.MustParseAddr(ip), Node: "node1", Slice: "node1",
		Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
	}
}

// Dead returns the liveness row of a dead node.
func Dead(cluster, node string, quarantined bool) identity.Liveness {
	return identity.Liveness{Cluster: cluster, Node: node, State: identity.NodeDead, Quarantined: quarantined}
}

// At returns a copy of b on the given node.
func At(b lb.Backend, node string) lb.Backend {
	b.Node = node
	return b
}
