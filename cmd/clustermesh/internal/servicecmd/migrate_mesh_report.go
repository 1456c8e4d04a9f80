package servicecmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/cilium"
	"causeway/internal/phrase"
	"causeway/lb"
	"causeway/observe/api"
)

// combineHandovers merges the reports of a cluster's nodes. A difference on any counts.
func combineHandovers(nodes []*api.Handover) (all api.Handover) {
	union := func(a, b []string) []string { return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b)))) }
	services := map[string]api.HandoverService{}
	for i, n := range nodes {
		if i == 0 {
			all.RealIPs = slices.Clone(n.RealIPs)
		}
		all.RealIPs = slices.DeleteFunc(all.RealIPs, func(peer string) bool { return !slices.Contains(n.RealIPs, peer) })
		all.Open += n.Open
		all.Pinned += n.Pinned
		all.Incomplete = cmp.Or(all.Incomplete, n.Incomplete)
		all.Connections = append(all.Connections, n.Connections...)
		for _, s := range n.Services {
			old := services[s.Name]
			s.OnlyCilium, s.OnlyCauseway = union(s.OnlyCilium, old.OnlyCilium), union(s.OnlyCauseway, old.OnlyCauseway)
			s.Backends = max(s.Backends, old.Backends)
			services[s.Name] = s
		}
	}
	all.Services = slices.AppendSeq([]api.HandoverService{}, maps.Values(services))
	slices.SortFunc(all.Services, func(a, b api.HandoverService) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(all.Connections, func(a, b api.HandoverConnection) int {
		return cmp.Or(render.BoolToInt(b.Pinned)-render.BoolToInt(a.Pinned), a.From.Compare(b.From))
	})
	return all
}

func (m *meshMigration) print() error {
	var reports []api.Handover
	for _, c := range m.clusters {
		reports = append(reports, c.report)
	}
	if m.format != render.FormatTable {
		return render.Encode(m.e.Out, m.format, reports, false)
	}
	p := m.e.Printer()
	for _, r := range reports {
		p.Printf("%s: %s\n", render.Printable(r.Cluster), cilium.DescribeStage(r.Stage))
		t := render.NewTable("SERVICE", "SERVED BY", "BACKENDS")
		for _, s := range r.Services {
			by := "ClusterMesh"
			if s.TakenOver {
				by = "Causeway"
			}
			t.Add(shownService(s), by, fmt.Sprintf("%d, %s", s.Backends, backendDifference(s)))
		}
		p.Table(t)
		p.Printf("Open connections through ClusterMesh: %d%s\n\n", r.Open, connectionLines(r.Connections, r.Open))
	}
	m.printNextStep(p)
	return nil
}

func (m *meshMigration) printNextStep(p *render.Printer) {
	switch {
	case slices.ContainsFunc(m.clusters, func(c *meshCluster) bool { return !c.state.Complete() }):
		p.Printf("Next: take over with --service NAMESPACE/NAME or --all.\n")
	case slices.ContainsFunc(m.clusters, func(c *meshCluster) bool { return !c.state.Finished || c.importsWhere(isUnreleased) != nil }):
		p.Printf("Next: move the open connections with --finish and all clusters' contexts.\n")
		if i := slices.IndexFunc(m.clusters, func(c *meshCluster) bool { return c.operator.Running != nil }); i >= 0 {
			p.Printf("Before that, %s.\n", stopOperator(m.clusters[i].operator.Running...))
		}
	default:
		p.Printf("Next: disable ClusterMesh, and then leave standby.\n")
		for _, command := range []string{"cilium clustermesh disable", "clustermesh upgrade --standby=false"} {
			for _, c := range m.clusters {
				p.Printf("  %s --context %s\n", command, render.Printable(c.context))
			}
		}
		p.Printf("With Helm, set Cilium's clustermesh.useAPIServer and clustermesh.config.enabled to false,\n" +
			"and then Causeway's standby.\n")
		if slices.ContainsFunc(m.clusters, func(c *meshCluster) bool { return c.operator.HasMCS }) {
			p.Printf("Before you leave standby, also set Cilium's clustermesh.mcsapi.enabled to false.\n")
		}
		m.printFormerIPs(p)
	}
}

// shownService names one of Cilium's derived Services after its ServiceImport.
func shownService(s api.HandoverService) string {
	return lb.ShownName(lb.ParseName(s.Name), s.Import).String()
}

func backendDifference(s api.HandoverService) string {
	var parts []string
	if s.OnlyCilium != nil {
		parts = append(parts, "only ClusterMesh has "+examples(s.OnlyCilium))
	}
	if s.OnlyCauseway != nil {
		parts = append(parts, "only Causeway has "+examples(s.OnlyCauseway))
	}
	return cmp.Or(strings.Join(parts, "; "), "same")
}

func examples(all []string) string {
	return phrase.Some(all, 3)
}

// connectionLines lists some of the first n connections, each after a newline.
func connectionLines(all []api.HandoverConnection, n int) (text string) {
	for _, c := range all[:min(n, len(all), 20)] {
		text += fmt.Sprintf("\n  %s -> %s", c.From, c.To)
		if c.UDP {
			text += ", UDP"
		}
		if c.Pod != "" {
			text += ", pod " + render.Printable(c.Pod)
		}
		if c.Pinned {
			text += " (cannot move)"
		}
	}
	return text
}
