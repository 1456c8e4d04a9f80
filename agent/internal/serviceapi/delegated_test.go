package serviceapi

import (
	"net/netip"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/overview"
)

func TestServicesOfKubeProxyHaveTheirBackends(t *testing.T) {
	s := &API{}
	name := lb.Name{Namespace: "shop", Name: "cart"}
	s.Tables = tabletest.New(t)
	s.Node = identity.Node{Cluster: "east", Name: "node1", Chained: true}
	tabletest.Put(t, s.Tables, s.Tables.Services, lb.Service{
		Cluster: "east", Name: name, Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80}},
	})
	problem := func() string {
		services, _, err := s.services("")
		if err != nil {
			t.Fatal(err)
		}
		return overview.Diagnose(&services[0])
	}
	if problem() == "" {
		t.Error("a Service without backends has no problem")
	}
	tabletest.Put(t, s.Tables, s.Tables.Backends, lb.Backend{
		Cluster: "east", Service: name, Node: "node2", Address: netip.MustParseAddr("10.1.2.3"),
		Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
	})
	if got := problem(); got != "" {
		t.Errorf("with a ready backend: %s", got)
	}
	if tries := s.chooseBackends(name); len(tries) != 1 || tries[0].Address != "10.1.2.3:8080" {
		t.Errorf("troubleshoot would connect to %+v", tries)
	}
}
