package servicecmd

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/manifests"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/phrase"
	"causeway/internal/spelling"
	"causeway/k8s/manifest"
	"causeway/lb"
	"causeway/observe/api"
)

func NewServiceCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("service", "List and manage Services", `  clustermesh service list
  clustermesh service apply -f shop.yaml`,
		newServiceListCommand(e), newServiceApplyCommand(e), newServiceDeleteCommand(e),
		newServiceExposeCommand(e), newServiceUnexposeCommand(e), newServiceExposedCommand(e))
}

func newServiceListCommand(e *cli.Env) *cobra.Command {
	var named cli.ServiceRef
	isNamed := func(s api.Service) bool {
		return named.Matches(s.Name) || named.Matches(s.ShownName()) || (cli.ServiceRef{Name: named.Literal}).Matches(s.ShownName())
	}

	cmd := cli.Query[[]api.Service]{
		Use:   "list",
		Short: "List Services, merged across clusters",
		Long: `List Services with their frontends and backends, and each cluster's share of a global Service's
traffic. -o wide adds the aliases of peers' cluster IPs.

With a context, the shares and the errors are those of all nodes: a port has a row for each way
in which nodes serve it, the worst first. A warning names the nodes that did not answer. With
--node, or on a node without a context, they are that node's alone.`,
		Example:    "  clustermesh service list --node east/node1\n  clustermesh service list cart -n shop --watch",
		ForCluster: true,
		Get: func(c *api.Client, ctx context.Context) ([]api.Service, error) {
			services, err := c.ForService(named.Query()).Services(ctx)
			if err == nil && named != (cli.ServiceRef{}) && !slices.ContainsFunc(services, isNamed) {
				err = unknownService(ctx, c, named)
			}
			return services, err
		},
		Watch: func(c *api.Client, ctx context.Context) iter.Seq2[[]api.Service, error] {
			return c.ForService(named.Query()).WatchServices(ctx)
		},
		Print: func(p *render.Printer, services []api.Service) {
			printServices(p, services, e.Wide())
			if len(services) > 0 && services[0].Unanswered.Count > 0 {
				e.Warnf("the shares and errors of %s are unknown: see clustermesh status",
					render.Printable(services[0].Unanswered.String()))
			}
		},
		Filter: func(all []api.Service, only cli.Selection) []api.Service {
			return slices.DeleteFunc(all, func(s api.Service) bool {
				if only.Name == "" {
					return s.Name.Namespace != only.Namespace
				}
				return !isNamed(s)
			})
		},
	}.Command(e)
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		if len(args) > 0 && args[0] != "" {
			namespace, _ := cmd.Flags().GetString("namespace")
			named, err = cli.ParseService(args[0], namespace)
		}
		return err
	}
	cmd.ValidArgsFunction = e.CompleteServices("")
	return cmd
}

// unknownService suggests the nearest name.
func unknownService(ctx context.Context, c *api.Client, wanted cli.ServiceRef) error {
	services, _ := c.Services(ctx) // Without them, there is no suggestion.

	var names []string
	qualified := map[string]lb.Name{}
	for _, s := range services {
		names = append(names, s.ShownName().Name)
		qualified[s.ShownName().Name] = s.ShownName()
	}

	typed := strings.TrimPrefix(wanted.Name.Namespace+"/"+wanted.Name.Name, "/")
	if nearest := spelling.Nearest(wanted.Name.Name, names); nearest != "" {
		return fmt.Errorf("there is no Service %s: did you mean %s?", typed, qualified[nearest])
	}
	return fmt.Errorf("there is no Service %s: clustermesh service list shows all", typed)
}

func printServices(p *render.Printer, services []api.Service, wide bool) {
	slices.SortStableFunc(services, func(a, b api.Service) int {
		return strings.Compare(a.ShownName().String(), b.ShownName().String())
	})

	if wide {
		p.Table(ServiceTable(services))
	} else {
		printBriefServices(p, services)
	}

	shares := sharesTable(services)
	if slices.ContainsFunc(services, func(s api.Service) bool { return len(s.Views) > 0 }) {
		shares = viewsTable(services)
	}
	if len(shares.Rows) > 0 {
		p.Printf("\n")
		p.Table(shares)
	}
}

// sharesTable shows how this node divides the traffic of global Services. A port
// has several rows only if its frontends differ.
func sharesTable(services []api.Service) *render.Table {
	t := render.NewTable("GLOBAL SERVICE PORT", "LEVEL", "SHARES")
	t.Optional("LEVEL")
	shown := map[[3]string]bool{}
	for _, s := range services {
		for _, f := range s.Frontends {
			if f.Serving == nil {
				continue
			}
			f.ServicePort.Service = lb.ShownName(f.ServicePort.Service, s.Import)
			row := [3]string{f.ServicePort.String(), f.Level(), f.Serving.String()}
			if !shown[row] {
				shown[row] = true
				t.Add(row[0], row[1], row[2])
			}
		}
		for _, r := range s.Routed {
			t.Add(r.Port.String(), r.Proxy, r.Serving.String())
		}
	}
	return t
}

// viewsTable is sharesTable for all nodes of a cluster.
func viewsTable(services []api.Service) *render.Table {
	t := render.NewTable("GLOBAL SERVICE PORT", "LEVEL", "SHARES", "NODES")
	t.Optional("LEVEL")
	for _, s := range services {
		for _, view := range s.Views {
			if view.Serving != nil {
				view.Port.Service = lb.ShownName(view.Port.Service, s.Import)
				t.Add(view.Port.String(), view.Level, view.Serving.String(), view.Nodes.String())
			}
		}
	}
	return t
}

// ServiceTable has a row for each address and port that clients connect to.
func ServiceTable(services []api.Service) *render.Table {
	t := render.NewTable("SERVICE", "FRONTEND", "OWNER", "DECLARED BY", "AFFINITY", "L7", "BACKENDS", "STATUS")
	t.Optional("DECLARED BY", "L7", "AFFINITY", "OWNER")
	for _, s := range services {
		if len(s.Frontends) == 0 {
			t.Add(s.ShownName(), "", "", declarers(s), "", "", len(s.Backends), "")
		}
		for _, f := range s.Frontends {
			affinity, algorithm := balancing(s, f)
			address := render.HostPort(f.Address.String(), f.Port, string(f.Protocol)) + render.RealSuffix(f.Real)
			if f.Outside {
				address += " external" + render.SourcesSuffix(string(f.Sources))
			}
			t.Add(s.ShownName(), address, f.Cluster, declarers(s), affinity, algorithm,
				backendCounts(s.Backends, f.ServicePort), render.RowStatus(worstStatus(f, s.Backends))+accessSuffix(s, f))
		}
	}
	return t
}

// accessSuffix describes what access controls or the end of L7 do to a frontend.
func accessSuffix(s api.Service, f api.Frontend) (text string) {
	if f.Closed != "" {
		text = ", closed"
	} else if f.Restricted {
		text = ", restricted"
	} else if f.Draining {
		text = ", draining L7"
	}
	for _, w := range s.Withheld {
		if w.Port == f.ServicePort.Port {
			text += fmt.Sprintf(", withheld by %s (%s)", w.Cluster, w.Missing)
		}
	}
	return text
}

// balancing returns how a frontend chooses clusters, and its algorithm if it is
// balanced at L7.
func balancing(s api.Service, f api.Frontend) (clusters string, algorithm lb.L7Algorithm) {
	clusters = string(f.Affinity)
	proxied := f.Proxied()
	if i := slices.IndexFunc(s.Routes, func(r lb.Route) bool { return r.Port == f.ServicePort }); i >= 0 && proxied {
		clusters = string(s.Routes[i].Options.Affinity)
		algorithm = s.Routes[i].Options.Algorithm
	}
	switch {
	case f.Split != nil && f.Split.Nearest:
		clusters = string(lb.AffinityNearest)
	case f.Split != nil:
		clusters = f.Split.String()
	}
	switch {
	case proxied: // The proxy's algorithm applies.
	case f.MaglevFull:
		clusters += " (random: no room for maglev)"
	case f.Maglev:
		clusters += " (maglev)"
	}
	return clusters, algorithm
}

// declarers names the clusters that declare s, and marks whether each declaration
// is global.
func declarers(s api.Service) string {
	var parts []string
	for _, d := range s.Declared {
		switch _, derived := d.DerivedOf(); {
		case derived && d.Shared:
			parts = append(parts, d.Cluster+" (export)")
		case derived:
			parts = append(parts, d.Cluster+" (import)")
		case d.Global:
			parts = append(parts, d.Cluster+" (global)")
		default:
			parts = append(parts, d.Cluster)
		}
	}
	return strings.Join(parts, ", ")
}

// backendCounts counts the backends of one port by cluster, and those that get
// new connections if not all do: "east 0 of 2 (drained), west 1 of 2 (not on node2)".
func backendCounts(backends []api.Backend, port lb.PortKey) string {
	count := map[string]int{}
	serving := map[string]int{}
	drained := map[string]bool{}
	avoided := map[string][]string{}
	for _, b := range backends {
		if b.Standby && b.Quarantined {
			continue
		}
		if b.Port == port && b.Quarantined && b.NodeDown && b.Node != "" {
			avoided[b.Cluster] = append(avoided[b.Cluster], b.Node)
		}
		if b.Port == port {
			count[b.Cluster]++
			drained[b.Cluster] = b.Drained
			serving[b.Cluster] += render.BoolToInt(!b.Quarantined)
		}
	}
	var parts []string
	for _, cluster := range slices.Sorted(maps.Keys(count)) {
		text := fmt.Sprintf("%s %d", cluster, serving[cluster])
		if serving[cluster] < count[cluster] {
			text += fmt.Sprintf(" of %d", count[cluster])
		}
		if drained[cluster] {
			text += " (drained)"
		} else if serving[cluster] > 0 {
			text += avoidedNodes(avoided[cluster])
		}
		parts = append(parts, text)
	}
	if len(parts) == 0 {
		return "none"
	}
	return strings.Join(parts, ", ")
}

// avoidedNodes names the first few nodes whose backends are out of service.
func avoidedNodes(nodes []string) string {
	const shown = 2
	nodes = slices.Compact(slices.Sorted(slices.Values(nodes)))
	if len(nodes) == 0 {
		return ""
	}
	return " (not on " + phrase.Some(nodes, shown) + ")"
}

// worstStatus returns the frontend's status, or that of the first of its backends
// that is not done.
func worstStatus(f api.Frontend, backends []api.Backend) api.RowStatus {
	status := f.Status
	for _, b := range backends {
		if status.Error == "" && b.Port == f.ServicePort && b.Status.Kind != f.Status.Kind {
			status = b.Status
		}
	}
	return status
}

func newServiceApplyCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Apply Services in a cluster without Kubernetes",
		Long: `Apply Services in a cluster without Kubernetes. If any is rejected, none is applied.

A Service's EndpointSlices or Endpoints must be applied with it, and replace its
previous ones; see docs/use/share.md#external-backends. A ServiceExport makes its
Service global. Other kinds are skipped.

The selector matches this cluster's pods. Unless clusterIPs is set, one IP is allocated,
or one per family if ipFamilyPolicy is PreferDualStack or RequireDualStack.

Common annotations (see docs/use/annotations.md):
  service.cilium.io/global: "true"     merge with the same Service in other clusters
  service.cilium.io/shared: "false"    do not share this cluster's backends
  service.cilium.io/affinity: local    preferred backends: none, local, remote or nearest
  causeway.io/clusters: east=9,west=1  split connections by weight
  causeway.io/failover: east,west      use the first cluster that has backends
  service.cilium.io/lb-l7: enabled     balance requests instead of connections`,
		Example: `  clustermesh service apply -f shop.yaml
  clustermesh service apply --node east/node1 -f - < shop.yaml`,
	}
	manifests.NewApply(e, cmd, manifest.Services)
	return cmd
}

// withService adds -n to a command whose argument is a Service, and sets its RunE.
// Without an argument, run gets the zero name.
func withService(e *cli.Env, cmd *cobra.Command, run func(*cobra.Command, *api.Client, lb.Name) error) {
	var namespace string
	cli.NamespaceFlag(cmd, &namespace)

	var ref cli.ServiceRef
	cmd.PreRunE = func(_ *cobra.Command, args []string) (err error) {
		switch {
		case len(args) > 0:
			ref, err = cli.ParseService(args[0], namespace)
		case namespace != "":
			err = cli.UsageError("-n requires a Service's name")
		}
		return err
	}

	cmd.RunE = e.WithClient(func(cmd *cobra.Command, c *api.Client, args []string) error {
		if len(args) == 0 {
			return run(cmd, c, lb.Name{})
		}
		name, err := ref.Resolve(cmd.Context(), c)
		if err != nil {
			return err
		}
		return run(cmd, c, name)
	})
}

func newServiceDeleteCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "delete (SERVICE | -f FILE)",
		Short:             "Delete a Service from this cluster",
		Long:              "Delete a Service from this cluster. Other clusters keep their own definitions of it.",
		Example:           "  clustermesh service delete default/shop --node east/node1\n  clustermesh service delete -f shop.yaml",
		ValidArgsFunction: e.CompleteServices(""),
	}

	var change *manifests.Change
	var ref cli.ServiceRef
	cmd.PreRunE = func(_ *cobra.Command, args []string) (err error) {
		if len(args) > 0 {
			ref, err = cli.ParseService(args[0], change.Namespace)
		}
		return err
	}

	change = manifests.NewDelete(e, cmd, manifest.Services, func(ctx context.Context, c *api.Client, _ string) ([]manifests.Result, error) {
		name, err := ref.Resolve(ctx, c)
		if err != nil {
			return nil, err
		}
		if err := c.DeleteService(ctx, name.Namespace, name.Name); err != nil {
			return nil, err
		}
		return manifests.OfServices([]api.ServiceResult{{Service: name, Action: "deleted"}}, nil)
	})
	return cmd
}
