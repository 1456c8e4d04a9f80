package flows

import (
	"net/netip"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

func TestClusterIPsOfKubeProxyAreNamed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.cfg.Node.Chained = true
		at := address("10.96.7.7:80")
		declared := func(cluster, name string) lb.Service {
			return lb.Service{
				Cluster: cluster, Name: lb.Name{Namespace: "web", Name: name}, ClusterIPs: []netip.Addr{at.Addr()},
			}
		}
		dialed := func() string {
			time.Sleep(2 * clusterIPsLifetime)
			r := n.record(func(e *datapath.FlowEvent) {
				e.Destination = at
				e.DestinationIdentity = identity.World
				e.Service = netip.AddrPort{}
			})
			if r.Service == nil {
				return r.Destination.Workload
			}
			return r.Service.Name.String() + " at " + r.Destination.Namespace + "/" + r.Destination.Workload
		}
		put(n, n.cfg.Tables.Services, declared("west", "theirs"))
		n.expect(dialed(), "world")
		put(n, n.cfg.Tables.Services, declared("east", "cart"))
		n.expect(dialed(), "web/cart at web/cart.svc")
		remove(n, n.cfg.Tables.Services, declared("east", "cart"))
		put(n, n.cfg.Tables.Services, declared("east", "next"))
		n.expect(dialed(), "web/next at web/next.svc")
	})
}
