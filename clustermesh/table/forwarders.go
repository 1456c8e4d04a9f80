package table

import (
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
)

// Forwarders lists the addresses of a cluster's forwarders that have an [lb.ForwarderName].
func Forwarders(t *Tables, txn statedb.ReadTxn, cluster string, name lb.Name) []identity.Address {
	return slices.Collect(t.Addresses.objectsOf(txn, t.forwardersByName(cluster+"/"+name.String()), matchEqual))
}

func forwarderKeys(a identity.Address) []string {
	if a.Forwarding.Ports == "" {
		return nil
	}
	return []string{a.Cluster + "/" + a.Endpoint}
}

// NodeWithSecondaryIP returns the node of a cluster that has ip as a secondary or public IP.
func NodeWithSecondaryIP(t *Tables, txn statedb.ReadTxn, cluster string, ip netip.Addr) (name string, ok bool) {
	row, _, ok := t.Nodes.Get(txn, t.nodesBySecondaryIP(cluster+"/"+ip.String()))
	if !ok {
		return "", false
	}
	return row.Object.Name, true
}

func secondaryIPKeys(n identity.Node) (keys []string) {
	for _, ip := range append(slices.Clip(n.SecondaryIPs), n.PublicAddress) {
		if ip.IsValid() {
			keys = append(keys, n.Cluster+"/"+ip.String())
		}
	}
	return keys
}
