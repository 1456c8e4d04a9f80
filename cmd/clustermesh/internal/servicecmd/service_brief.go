package servicecmd

import (
	"slices"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/lb"
	"causeway/observe/api"
)

// printBriefServices prints the default table. The wide one has every frontend, with the
// state of its entries in the datapath.
func printBriefServices(p *render.Printer, services []api.Service) {
	brief := slices.Clone(services)
	omitted := false
	for i, s := range services {
		brief[i].Frontends = slices.DeleteFunc(slices.Clone(s.Frontends), func(f api.Frontend) bool {
			return repeatsAnother(f, s.Frontends)
		})
		omitted = omitted || len(brief[i].Frontends) < len(s.Frontends)
	}

	t := ServiceTable(brief)
	markDown(t, brief)
	p.Table(t)
	if omitted {
		p.Printf("%s\n", p.Paint(render.Faint, "(-o wide adds the aliases of peers' cluster IPs)"))
	}
}

// repeatsAnother reports whether f is the alias of a peer's cluster IP, and in the same
// state as a frontend of its port that has no alias.
func repeatsAnother(f api.Frontend, all []api.Frontend) bool {
	return f.Real.IsValid() && slices.ContainsFunc(all, func(other api.Frontend) bool {
		return !other.Real.IsValid() && other.ServicePort == f.ServicePort && other.Status == f.Status &&
			other.Closed == f.Closed && other.Restricted == f.Restricted && isDown(other) == isDown(f)
	})
}

// markDown replaces "done" in the rows of ports that no healthy backend serves, where it
// would read as "works".
func markDown(t *render.Table, services []api.Service) {
	rows := t.Rows
	for _, s := range services {
		for i, f := range s.Frontends {
			if isDown(f) && rows[i][t.Status] == "done" {
				rows[i][t.Status] = "down"
			}
		}
		rows = rows[max(1, len(s.Frontends)):] // A headless Service has one row.
	}
}

func isDown(f api.Frontend) bool {
	return f.Serving != nil && (len(f.Serving.Clusters) == 0 || f.Serving.Code == lb.CodeFailOpen)
}
