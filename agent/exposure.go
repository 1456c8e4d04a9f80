package agent

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/peering/preflight"
)

// exposure describes how peers can reach this cluster through NAT.
func (p *peeringPart) exposure(ctx context.Context) (e preflight.Exposure) {
	public := map[netip.Addr]netip.Addr{}
	nodes := p.tables.Nodes
	for row := range nodes.Prefix(p.tables.DB.ReadTxn(), nodes.ByKey(p.cfg.Cluster.Name+"/")) {
		n := row.Object
		e.Nodes = append(e.Nodes, n.Address)
		if n.PublicAddress.IsValid() {
			public[n.Address] = n.PublicAddress
		}
	}
	e.PublicNodes = len(public)
	e.PrivateNodes = len(e.Nodes) - len(public)
	// If etcd's pods cannot be found, the direct endpoints report it.
	e.LocalStore, _ = p.etcd.resolveEndpoints(ctx, p.cfg.KVStore.Endpoints)
	e.PublicStore = p.cfg.Peering.PublicStoreEndpoints
	if len(public) == 0 {
		return e
	}
	if len(e.PublicStore) == 0 {
		advertised, _ := p.etcd.resolveEndpoints(ctx, p.cfg.Peering.StoreEndpoints)
		e.PublicStore = atPublicAddresses(advertised, public)
	}
	e.PublicEndpoints = atPublicAddresses(p.endpoints(), public)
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
