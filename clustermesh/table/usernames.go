package table

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
)

// This file relates the tables' names and addresses to those that users know.

// ShowImports is [lb.ShowImports] for the services in the tables.
func ShowImports(t *Tables, txn statedb.ReadTxn, text string) string {
	return lb.ShowImports(text, func(name lb.Name) string { return lb.ImportName(t.ServicesNamed(txn, name)) })
}

// RealIPHint names the pods that have an IP in their own clusters and an alias IP
// here, or returns "". There are several if peers' CIDRs overlap.
func RealIPHint(t *Tables, txn statedb.ReadTxn, ip netip.Addr) string {
	var hints []string
	for peer := range t.Peers.Objects(txn) {
		alias := peer.Aliases.Local(ip)
		if !alias.IsValid() || alias == ip {
			continue
		}
		key := t.Addresses.Key(identity.Address{Cluster: peer.Name, Prefix: netip.PrefixFrom(alias, alias.BitLen())})
		if row, _, ok := t.Addresses.Get(txn, t.Addresses.ByKey(key)); ok && row.Object.Endpoint != "" {
			hints = append(hints, fmt.Sprintf("the real IP of %s/%s; use %s", peer.Name, row.Object.Endpoint, alias))
		}
	}
	return strings.Join(hints, ", or ")
}
