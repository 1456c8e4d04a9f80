package services

import (
	"fmt"
	"strings"
	"testing"

	"causeway/agent/internal/boundary"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/kvstore/fake"
	"causeway/lb"
)

func TestMistypedPrimaryDoesNotLeadToTheStandby(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2}, table.Peer{Name: "wes", ID: 3})
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "100.64.128.9"))
	tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.2"), tabletest.Backend("west", 2, "10.2.1.2"))

	for order, closed := range map[string]bool{
		"wets,east": true, "wst,east": true, "westt,east": true, "north,wets,east": true, "eats,west": true,
		"west,east":      false,
		"east,wets":      false, // The primary is right.
		"north,east":     false, // It may be disconnected.
		"west2,east":     false,
		"wes,east":       false, // It is a peer.
		"wets,east,west": false,
	} {
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
			s.Annotations = map[string]string{lb.AnnotationFailover: order, lb.AnnotationFailoverStrict: "true"}
		}))
		waitDerived(t, b)

		now := boundary.Snapshot{Tables: tables, Read: tables.DB.ReadTxn(), Self: eastNode.NodeName()}
		problems := now.Problems(b.Boundaries().Services())
		if n := tables.Targets.NumObjects(now.Read); (n == 0) != closed || (len(problems) > 0) != closed {
			t.Errorf("%s: there are %d targets, and the problems %v", order, n, problems)
		}
	}
}

func TestStandbyMustBeGlobal(t *testing.T) {
	const service = `{apiVersion: v1, kind: Service, spec: {selector: {a: b}, ports: [{port: 80}]},
  metadata: {name: db, annotations: {causeway.io/failover: "west,east", causeway.io/failover-strict: "true"}}}`

	_, err := newServices(t, fake.NewMemory()).Apply(t.Context(), []byte("---\n"+service))
	if !strings.Contains(fmt.Sprint(err), "its clients would use east") {
		t.Errorf("got %v", err)
	}
}
