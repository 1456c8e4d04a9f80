package proxy

import (
	"encoding/json"
	"net"
	"net/http"
	"net/netip"
	"slices"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// serveOutside serves [state.PathOutside].
func (f *Feed) serveOutside(w http.ResponseWriter, r *http.Request) {
	var addresses []netip.Addr
	for _, text := range r.URL.Query()[state.Address] {
		a, err := netip.ParseAddr(text)
		if err != nil {
			http.Error(w, "malformed address", http.StatusBadRequest)
			return
		}
		addresses = append(addresses, a.Unmap().WithZone(""))
	}
	own, err := net.InterfaceAddrs()
	if err != nil || !f.Ready(false) {
		http.Error(w, "the mesh's addresses are not known yet", http.StatusServiceUnavailable)
		return
	}
	addresses = slices.DeleteFunc(addresses, func(a netip.Addr) bool {
		return slices.ContainsFunc(own, func(o net.Addr) bool {
			prefix, ok := o.(*net.IPNet)
			return ok && prefix.IP.Equal(a.AsSlice())
		})
	})
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(outsideMesh(f.Tables, addresses)) // It fails only if the proxy has left.
}

// outsideMesh deletes the addresses of pods, Services, Gateways and nodes. The
// datapath would deliver the gateway proxy's connections to those with its identity.
func outsideMesh(t *table.Tables, addresses []netip.Addr) []netip.Addr {
	read := t.DB.ReadTxn()
	drop := func(inside func(netip.Addr) bool) { addresses = slices.DeleteFunc(addresses, inside) }
	clusters := map[string]bool{}
	for row := range t.Nodes.All(read) {
		n := &row.Object
		clusters[n.Cluster] = true
		drop(func(a netip.Addr) bool {
			return a == n.Address || a == n.RealAddress || a == n.OtherAddress || a == n.PublicAddress ||
				routing.Contains(n.PodCIDRs, a) ||
				slices.ContainsFunc(n.Ranges, func(r identity.Alias) bool {
					// A peer's real CIDR may have other machines. Its pods are dropped below.
					return r.Local.Contains(a) && (r.Local != r.Real || !n.AddressAliased)
				})
		})
	}
	for cluster := range clusters {
		drop(func(a netip.Addr) bool {
			key := cluster + "/" + netip.PrefixFrom(a, a.BitLen()).String()
			_, _, known := t.Addresses.Get(read, t.Addresses.ByKey(key))
			return known
		})
	}
	drop(func(a netip.Addr) bool {
		for range t.ServicesAt(read, a) {
			return true
		}
		return false
	})
	for row := range t.Frontends.All(read) {
		drop(func(a netip.Addr) bool { return a == row.Object.Address })
	}
	for row := range t.Gateways.All(read) {
		drop(func(a netip.Addr) bool { return slices.Contains(row.Object.Addresses, a) })
	}
	return addresses
}
