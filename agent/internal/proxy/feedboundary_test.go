package proxy

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

func TestRoutesFollowBoundariesAndLabels(t *testing.T) {
	tables := tabletest.New(t)
	shop := tabletest.Shop("east", 1, "100.64.64.9")
	canary := tabletest.Shop("east", 1, "100.64.64.10", func(s *lb.Service) { s.Name.Name = "canary" })
	tabletest.Put(t, tables, tables.Nodes, identity.Node{
		Cluster: "east", Name: "node1", Address: netip.MustParseAddr("172.29.1.11"), ClusterLabels: "area=eu",
	})
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2})
	tabletest.Put(t, tables, tables.Services, shop, canary)
	tabletest.Put(t, tables, tables.GatewayRoutes, &routing.Route{
		Parents: []routing.Parent{{Service: routing.ServicePort{Service: shop.Name, Port: "80"}}},
		Rules:   []routing.Rule{{Backends: []routing.Backend{{Service: canary.Name}}}},
	})
	f := &Feed{
		Tables: tables, Self: state.Self{Cluster: "east", Node: "node1"}, Ready: func(bool) bool { return true },
		RTTs: func() map[string]time.Duration { return nil },
	}
	var usable atomic.Bool
	tabletest.Run(t, func(ctx context.Context) error {
		return f.run(ctx, false, func(updates []state.Update) error {
			for _, u := range updates {
				if u.Routing != nil {
					usable.Store(u.Routing.Route.Rules[0].Backends[0].Invalid == "")
				}
			}
			return nil
		})
	})
	tabletest.Eventually(t, "the backend is usable", usable.Load)
	shop.Annotations = lb.WithOnlyClusters(nil, "area=eu")
	tabletest.Put(t, tables, tables.Services, shop)
	tabletest.Eventually(t, "the parent's boundary disables it", func() bool { return !usable.Load() })
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2, Labels: "area=eu"})
	tabletest.Eventually(t, "it is usable once all clusters are inside", usable.Load)
}
