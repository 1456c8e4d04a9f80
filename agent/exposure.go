package agent

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/tunnel/transit"
)

// exposure describes how peers can reach this cluster through NAT.
func (a *agent) exposure(ctx context.Context) (e peering.Exposure) {
	public := map[netip.Addr]netip.Addr{}
	nodes := a.tables.Nodes
	for row := range nodes.Prefix(a.tables.DB.ReadTxn(), nodes.ByKey(a.cfg.Cluster.Name+"/")) {
		n := row.Object
		if e.Nodes = append(e.Nodes, n.Address); n.PublicAddress.IsValid() {
			public[n.Address] = n.PublicAddress
		}
	}
	e.PublicNodes, e.PrivateNodes = len(public), len(e.Nodes)-len(public)
	// If etcd's pods cannot be found, the direct endpoints report it.
	e.LocalStore, _ = a.resolveEndpoints(ctx, a.cfg.KVStore.Endpoints)
	if e.PublicStore = a.cfg.Peering.PublicStoreEndpoints; len(public) == 0 {
		return e
	}
	if len(e.PublicStore) == 0 {
		advertised, _ := a.resolveEndpoints(ctx, a.cfg.Peering.StoreEndpoints)
		e.PublicStore = atPublicAddresses(advertised, public)
	}
	e.PublicEndpoints = atPublicAddresses(a.peeringEndpoints(), public)
	return e
}

// atPublicAddresses replaces node IPs in endpoints (host:port, optionally after
// https://) with the nodes' public IPs.
func atPublicAddresses(endpoints []string, public map[netip.Addr]netip.Addr) []string {
	out := slices.Clone(endpoints)
	for i, endpoint := range out {
		hostPort := strings.TrimPrefix(endpoint, "https://")
		if at, err := netip.ParseAddrPort(hostPort); err == nil {
			at = netip.AddrPortFrom(cmp.Or(public[at.Addr()], at.Addr()), at.Port())
			out[i] = strings.TrimSuffix(endpoint, hostPort) + at.String()
		}
	}
	return out
}

// peeringEndpointsOf lists where a peer's API may be served besides the endpoints
// in its record. Most clusters use the same port.
func (a *agent) peeringEndpointsOf(cluster string) (out []string) {
	for _, n := range a.nodesOf(cluster) {
		if n.Path != identity.PathTransit {
			out = append(out, a.peeringAt(n.Location()))
		}
	}
	return out
}

func (a *agent) dialTransit(ctx context.Context, cluster, service, address string) (net.Conn, error) {
	return a.transit.Dial(ctx, transit.Target{Cluster: cluster, Service: transit.Service(service), Address: address})
}
