package services

import (
	"slices"

	"causeway/k8s/manifest"
	"causeway/lb"
	"causeway/observe/api"
	policymanifest "causeway/policy/manifest"
)

// checkPortNames rejects a Service that has a workload's number for a port that a policy names.
// A dry run is exempt, because "clustermesh apply" may be about to replace that policy.
func (s *Declarer) checkPortNames(services []lb.Service) error {
	services = slices.DeleteFunc(slices.Clone(services), func(service lb.Service) bool {
		return !slices.ContainsFunc(service.Ports, func(p lb.ServicePort) bool { return p.TargetName != "" && p.TargetPort != 0 })
	})
	if len(services) == 0 {
		return nil
	}

	documents := s.Tables.Documents
	for row := range documents.Prefix(s.Tables.DB.ReadTxn(), documents.ByKey(s.Cluster.Name+"/")) {
		if !row.Object.IsPolicy() {
			continue
		}

		parsed, _ := policymanifest.Parse(&row.Object) // An invalid one is enforced too.
		for i := range services {
			if err := manifest.CheckPortNames(parsed, &services[i]); err != nil {
				return api.Conflict("%w", err)
			}
		}
	}
	return nil
}
