package restricted

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/lb/routing"
)

// This file is about access controls that one cluster has and another lacks.

func (k *Watcher) noteWithheld(f lb.Frontend, gone bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if gone || f.Withheld == "" {
		delete(k.withheld, f.FrontendKey)
		return
	}
	if k.withheld[f.FrontendKey].Withheld != f.Withheld {
		k.unswept[f.FrontendKey] = struct{}{}
	}
	k.withheld[f.FrontendKey] = f
}

// withheldBackends returns the IPs that each port must have no connection to.
func (k *Watcher) withheldBackends() map[routing.ServicePort]map[netip.Addr]bool {
	all := map[routing.ServicePort]map[netip.Addr]bool{}
	read := k.cfg.Tables.DB.ReadTxn()
	for _, f := range k.withheld {
		port := portOf(f)
		if all[port] != nil {
			continue
		}
		all[port] = map[netip.Addr]bool{}
		for cluster := range strings.SplitSeq(f.Withheld, ",") {
			for b := range k.cfg.Tables.EachBackendFrom(read, cluster, port.Service) {
				all[port][b.Address] = true
			}
		}
	}
	return all
}

// Withheld describes the peers' backends that this cluster may not use.
func (k *Watcher) Withheld() (problems problem.List) {
	k.mu.Lock()
	withheld := slices.Collect(maps.Values(k.withheld))
	k.mu.Unlock()
	t := k.cfg.Tables
	read := k.cfg.Tables.DB.ReadTxn()
	for name := range servicesOf(withheld) {
		for _, w := range table.Withheld(t, read, k.cfg.Cluster, t.ServicesNamed(read, name)) {
			problems = append(problems, problem.New(problem.Withheld, "%s", w).About(problem.Service, name))
		}
	}
	problems = problems.Sorted()
	if len(problems) > maxNamed {
		problems = append(problems[:maxNamed],
			problem.New(problem.Withheld, "the backends of %d more service ports are not used", len(problems)-maxNamed))
	}
	return problems
}

func servicesOf(frontends []lb.Frontend) map[lb.Name]struct{} {
	names := map[lb.Name]struct{}{}
	for _, f := range frontends {
		names[f.ServicePort.Service] = struct{}{}
	}
	return names
}
