package services

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// frontendWriter writes the rows that lead to targets: frontends, routes and routed
// ports. It settles conflicts between services, and records rejections.
type frontendWriter struct {
	tables *table.Tables
	node   *identity.Node
	// refusals records the rejected frontends.
	refusals *table.Refusals

	// claims holds all services' claims to each frontend. lb.Elect chooses
	// among them.
	claims map[lb.FrontendKey][]lb.Frontend
	// claimed holds the frontends that each service claims, and rejected its
	// rejections.
	claimed  map[lb.Name][]lb.FrontendKey
	rejected map[lb.Name]map[rejectionID]struct{}
	// reserved holds the agent's own TCP listeners that no service may take over.
	reserved []netip.AddrPort
}

// rejectionID identifies one of a service's rejections in refusals.
type rejectionID struct{ cluster, key string }

// syncFrontends updates a service's frontends. If several services claim an
// address, lb.Elect chooses one, and another takes over when that one is gone.
func (w *frontendWriter) syncFrontends(
	txn statedb.WriteTxn, name lb.Name, resolved lb.Resolution,
) error {
	for r := range w.rejected[name] {
		w.refusals.Clear(r.cluster, r.key)
	}
	delete(w.rejected, name)

	// Withdraw the old claims and make the new ones before any election, so that a
	// frontend that stays is never deleted in between.
	touched := map[lb.FrontendKey]struct{}{}
	for _, key := range w.claimed[name] {
		w.unclaim(key, name)
		touched[key] = struct{}{}
	}
	delete(w.claimed, name)

	for _, r := range resolved.Refused {
		w.rejectFrontend(name, r)
	}

	for _, frontend := range resolved.Frontends {
		key := frontend.FrontendKey
		if key.Protocol == l4.TCP && slices.Contains(w.reserved, netip.AddrPortFrom(key.Address, key.Port)) {
			w.rejectFrontend(name, lb.Refusal{
				Frontend: frontend,
				Reason:   "the agent reserves this port on the node's IP; use another port",
			})
			continue
		}
		w.unclaim(key, name)
		w.claims[key] = append(w.claims[key], frontend)
		w.claimed[name] = append(w.claimed[name], key)
		touched[key] = struct{}{}
	}

	for key := range touched {
		if err := w.elect(txn, key); err != nil {
			return err
		}
	}
	return nil
}

func (w *frontendWriter) unclaim(key lb.FrontendKey, name lb.Name) {
	w.claims[key] = slices.DeleteFunc(w.claims[key], func(f lb.Frontend) bool {
		return f.ServicePort.Service == name
	})
}

// syncRoutes updates the L7 routes of a service's ports.
func (w *frontendWriter) syncRoutes(
	txn statedb.WriteTxn, name lb.Name, resolved lb.Resolution,
) error {
	t := w.tables
	want := map[string]struct{}{}
	for _, route := range resolved.Routes {
		want[t.Routes.Key(route)] = struct{}{}
		if _, err := table.Put(txn, t.Routes, route, equalRoutes); err != nil {
			return err
		}
	}

	for _, row := range t.RoutesOf(txn, name) {
		if _, ok := want[t.Routes.Key(row.Object)]; ok {
			continue
		}
		if _, _, err := t.Routes.Delete(txn, row); err != nil {
			return err
		}
	}

	for _, problem := range resolved.Problems {
		w.recordRejection(name, problem.Cluster, problem.What+" of service "+name.String(), problem.Reason)
	}
	return nil
}

func equalRoutes(a, b lb.Route) bool { return reflect.DeepEqual(a, b) }

// elect assigns a frontend to one of the services that claim it.
func (w *frontendWriter) elect(txn statedb.WriteTxn, key lb.FrontendKey) error {
	if len(w.claims[key]) == 0 {
		delete(w.claims, key)
		return table.Remove(txn, w.tables.Frontends, table.FrontendKey(lb.Frontend{FrontendKey: key}))
	}

	winner, losers := lb.Elect(w.node.Cluster, w.claims[key])
	if rejected := w.rejected[winner.ServicePort.Service]; len(rejected) > 0 {
		w.refusals.Clear(winner.Cluster, rejectionKey(winner))
		delete(rejected, rejectionID{winner.Cluster, rejectionKey(winner)})
	}

	for _, r := range losers {
		w.rejectFrontend(r.ServicePort.Service, r)
	}
	_, err := table.Put(txn, w.tables.Frontends, winner, table.Equal)
	return err
}

func (w *frontendWriter) rejectFrontend(name lb.Name, r lb.Refusal) {
	w.recordRejection(name, r.Cluster, rejectionKey(r.Frontend), r.Reason)
}

// recordRejection records a rejection for a service, until the service is derived
// again.
func (w *frontendWriter) recordRejection(name lb.Name, cluster, key, reason string) {
	w.refusals.Add(cluster, key, errors.New(reason))
	if w.rejected[name] == nil {
		w.rejected[name] = map[rejectionID]struct{}{}
	}
	w.rejected[name][rejectionID{cluster, key}] = struct{}{}
}

func rejectionKey(f lb.Frontend) string {
	return fmt.Sprintf("frontend %s of service %s", f.FrontendKey, f.ServicePort.Service)
}

// syncRoutedPorts writes a service's rows of the routed-ports table.
func (w *frontendWriter) syncRoutedPorts(
	txn statedb.WriteTxn, name lb.Name, want []lb.RoutedPort,
) error {
	t := w.tables
	for _, port := range want {
		if _, err := table.Put(txn, t.RoutedPorts, port, table.Equal); err != nil {
			return err
		}
	}

	for _, have := range t.RoutedPortsOf(txn, name) {
		if slices.ContainsFunc(want, func(p lb.RoutedPort) bool { return p.Port == have.Port }) {
			continue
		}
		if err := table.Remove(txn, t.RoutedPorts, t.RoutedPorts.Key(have)); err != nil {
			return err
		}
	}
	return nil
}

// bypassesRestriction reports whether a local redirect would take the connections
// of a restricted frontend.
func (w *frontendWriter) bypassesRestriction(redirect lb.Frontend) bool {
	key := redirect.FrontendKey
	key.Redirect = false
	return slices.ContainsFunc(w.claims[key], func(f lb.Frontend) bool { return f.Restricted })
}
