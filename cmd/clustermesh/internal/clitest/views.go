package clitest

import (
	"fmt"
	"net/netip"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// TopViews returns each cluster's view of a mesh with three clusters of three
// nodes, and fifty Services.
func TopViews() (views []overview.View) {
	names := []string{"east", "west", "north"}
	var services []api.Service
	for i := range 50 {
		s := api.Service{Name: lb.Name{Namespace: "shop", Name: fmt.Sprintf("service-with-a-long-name-%02d", i)}}
		for n, c := range names {
			port := lb.ServicePort{Name: "http", Protocol: l4.TCP, Port: 80}
			if i == 40 && c == "west" {
				port.Name = ""
			}
			s.Declared = append(s.Declared, lb.Service{Cluster: c, Global: true, Shared: true, Ports: []lb.ServicePort{port}})
			b := api.Backend{Cluster: c, Node: "node1"}
			b.Address = netip.AddrFrom4([4]byte{10, byte(n), 0, byte(i)})
			s.Backends = append(s.Backends, b)
		}
		services = append(services, s)
	}
	for _, c := range names {
		s := &api.Status{Cluster: c, Version: "1.4.0", Encryption: api.EncryptionSummary{Mode: identity.EncryptAll}, Stores: []api.Store{{Cluster: c, Local: true, Members: 3}}}
		for _, other := range names {
			for n := range 3 {
				s.Gossip.Nodes = append(s.Gossip.Nodes, api.NodeLiveness{Cluster: other, Node: fmt.Sprint(n), State: identity.NodeAlive})
			}
			if other != c {
				s.Peers = append(s.Peers, api.Peer{Name: other, State: "connected", Out: api.Path{OK: true, Known: true, RTT: 11.9}})
			}
		}
		views = append(views, overview.View{From: c, Status: s, Services: services, Summary: overview.Summarize(services, "").Global})
	}
	return views
}
