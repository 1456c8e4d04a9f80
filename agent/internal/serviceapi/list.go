package serviceapi

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
)

// namePods sets the pods of a Service's backends.
func (s *API) namePods(service *api.Service) {
	txn := s.Tables.DB.ReadTxn()
	rows := s.Tables.Addresses
	for i, b := range service.Backends {
		key := rows.Key(identity.Address{Cluster: b.Cluster, Prefix: netip.PrefixFrom(b.Address, b.Address.BitLen())})
		if row, _, ok := rows.Get(txn, rows.ByKey(key)); ok {
			if pod, ok := strings.CutPrefix(row.Object.Endpoint, service.Name.Namespace+"/"); ok {
				service.Backends[i].Pod = pod
			}
		}
	}
}

// services lists those that a name selects, as in api.Client.ForService, or all if it is empty.
func (s *API) services(only string) ([]api.Service, []<-chan struct{}, error) {
	applied := []<-chan struct{}{s.Tables.Frontends.Answers(), s.Tables.Targets.Answers()}
	txn := s.Tables.DB.ReadTxn()
	declared, c1 := s.Tables.Services.AllWatch(txn)
	frontends, c2 := s.Tables.Frontends.AllWatch(txn)
	targets, c3 := s.Tables.Targets.AllWatch(txn)
	routes, c4 := s.Tables.Routes.AllWatch(txn)
	if only != "" {
		names := s.selected(txn, only)
		declared = rowsOf(txn, names, s.declarationsOf)
		frontends = rowsOf(txn, names, s.Tables.FrontendsOf)
		targets = rowsOf(txn, names, s.Tables.TargetsOf)
		routes = rowsOf(txn, names, s.Tables.RoutesOf)
	}

	byName := map[lb.Name]*api.Service{}
	at := func(name lb.Name) *api.Service {
		if byName[name] == nil {
			byName[name] = &api.Service{
				Name: name, Declared: []lb.Service{}, Frontends: []api.Frontend{}, Backends: []api.Backend{},
			}
		}
		return byName[name]
	}
	for row := range declared {
		service := at(row.Object.Name)
		service.Declared = append(service.Declared, row.Object)
	}
	for row := range frontends {
		service := at(row.Object.ServicePort.Service)
		real := s.Tables.RealPodAddress(txn, row.Object.Cluster, row.Object.Address)
		service.Frontends = append(service.Frontends, api.Frontend{
			Frontend: row.Object, Real: real, Status: sections.RowStatus(row.Status()),
			MaglevFull: row.Object.Maglev && s.LacksMaglev(row.Object.ServicePort),
		})
	}
	for row := range targets {
		service := at(row.Object.Port.Service)
		service.Backends = append(service.Backends, api.Backend{Target: row.Object, Status: sections.RowStatus(row.Status())})
	}
	for row := range routes {
		service := at(row.Object.Port.Service)
		service.Routes = append(service.Routes, row.Object)
	}
	out := make([]api.Service, 0, len(byName))
	for name, service := range byName {
		if len(service.Backends) == 0 {
			for _, t := range s.delegatedTargets(txn, name) {
				service.Backends = append(service.Backends, api.Backend{Target: t, Status: api.RowStatus{Kind: delegatedKind}})
			}
		}
		service.Withheld = table.Withheld(s.Tables, txn, s.Node.Cluster, service.Declared)
		service.Stale = s.staleBackends(txn, name)
		service.Import = lb.ImportName(service.Declared)
		out = append(out, *service)
	}
	s.addImportProblems(out)
	s.addMismatches(txn, out)
	s.addMistakes(txn, out)
	_, staleChanged := s.Tables.Stale.AllWatch(txn)
	applied = append(applied, staleChanged)
	if s.Node.Chained {
		_, changed := s.Tables.Backends.AllWatch(txn)
		applied = append(applied, changed)
	}
	slices.SortFunc(out, func(a, b api.Service) int { return cmp.Compare(a.Name.String(), b.Name.String()) })
	return out, append(applied, c1, c2, c3, c4, addShares(s.L7, s.Tables, out)), nil
}
