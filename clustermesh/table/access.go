package table

import (
	"slices"

	"github.com/cilium/statedb"

	"causeway/lb"
	"causeway/lb/routing"
)

// AccessOf returns this cluster's access controls for a service.
func AccessOf(t *Tables, txn statedb.ReadTxn, name lb.Name) lb.Access {
	return routing.AccessOf(name, t.GatewayRoutes.objectsOf(txn, t.routesByGuarded(name.String()), matchEqual))
}

// Withheld returns the ports at which peers have backends that cluster self may not
// use. declared holds one service's declarations.
func Withheld(t *Tables, txn statedb.ReadTxn, self string, declared []lb.Service) []lb.Withheld {
	if !slices.ContainsFunc(declared, lb.Service.HasControls) {
		return nil
	}
	name := declared[0].Name
	view := lb.ServiceView{Self: self, Declared: declared, Access: AccessOf(t, txn, name)}
	return slices.DeleteFunc(view.Withheld(), func(w lb.Withheld) bool {
		for range t.EachBackendFrom(txn, w.Cluster, name) {
			return false
		}
		return true
	})
}
