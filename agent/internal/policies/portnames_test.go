package policies

import (
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/k8s/manifest"
	"causeway/lb"
)

func TestPolicyCannotNameAPortThatOnlyAServiceKnows(t *testing.T) {
	set, err := manifest.ParseRequest(strings.NewReader(`{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy,
  metadata: {name: deny}, spec: {endpointSelector: {}, egressDeny: [{toPorts: [{ports: [{port: admin}]}]}]}}`),
		manifest.Options{Parts: manifest.Policies, Cluster: "east"})
	if err != nil {
		t.Fatal(err)
	}
	documents := set.Policies

	// Without a number, the Service depends on the pods' labels, as the policy does.
	for number, rejected := range map[uint16]bool{9000: true, 0: false} {
		tables := tabletest.New(t)
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
			s.Ports[0].TargetName = "admin"
			s.Ports[0].TargetPort = number
		}))

		v := view{Tables: tables, read: tables.DB.ReadTxn(), cluster: "east"}
		if err := v.checkPortNames(documents); (err != nil) != rejected {
			t.Errorf("with the number %d: %v", number, err)
		}
	}
}
