package inspectcmd

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewNodeCommand(e *cli.Env) *cobra.Command {
	cmd := cli.ParentCommand("node", "List, admit, remove and revoke nodes", "  clustermesh node list\n  clustermesh node revoke node3 --context east", newNodeForgetCommand(e), cli.Query[[]api.Node]{
		Use:   "list",
		Short: "List the nodes of all clusters",
		Long: `List the nodes of all clusters. STATUS is "down" or "unreachable" for a node that does not
respond, and "clustermesh members" says why. Otherwise it is "done" once the route to the
node is programmed.`,
		Example: "  clustermesh node list --node east/node1\n  clustermesh node list --watch",
		Get:     (*api.Client).Nodes,
		Watch:   (*api.Client).WatchNodes,
		Print: func(p *render.Printer, nodes []api.Node) {
			columns := []string{"NODE", "ADDRESS", "PODS", "HERE", "STATUS"}
			if slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Routing.Name != "" }) {
				columns = append(columns, "ROUTING")
			}
			t := render.NewTable(columns...)
			t.Optional("HERE", "ROUTING", "PODS")
			for _, n := range nodes {
				pods := joinAddresses(n.PodCIDRs)
				if n.RealPodCIDRs != nil {
					pods += " (real: " + joinAddresses(n.RealPodCIDRs) + ")"
				}
				if n.Numbered() {
					pods = "by address"
				}
				cells := []any{
					n.Cluster + "/" + n.Name, n.Address.String() + render.RealSuffix(n.RealAddress), pods, yesNo(n.Local),
					nodeStatus(n), routingCell(n),
				}
				t.Add(cells[:len(columns)]...)
			}
			p.Table(t)
		},
	}.Command(e))
	cmd.AddCommand(newNodeCredentialsCommand(e), newNodeTokenCommand(e), newNodeRevokeCommand(e), newNodeReadmitCommand(e))
	return cmd
}

// nodeStatus does not call a lost node "done", although its route is still programmed.
func nodeStatus(n api.Node) string {
	switch {
	case n.Lost == "":
		return render.RowStatus(n.Status)
	case n.Status.Error == "":
		return n.Lost
	}
	return n.Lost + "; " + render.RowStatus(n.Status)
}

func newNodeForgetCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "forget NODE",
		Short: "Remove a decommissioned node from the mesh",
		Long: `Remove an unreachable node of this cluster from all clusters. Otherwise it is reported
as a problem for 15 minutes. Nodes deleted from Kubernetes are removed automatically.`,
		Example: "  clustermesh node forget node3",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			name := args[0][strings.LastIndexByte(args[0], '/')+1:]
			if err := c.ForgetNode(cmd.Context(), name); err != nil {
				return err
			}
			fmt.Fprintf(e.Out, "removed node %s\n", render.Printable(name))
			return nil
		},
	}
}

func NewEndpointCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("endpoint", "Inspect this node's pods", "  clustermesh endpoint list", cli.Query[[]api.Endpoint]{
		Use:     "list",
		Short:   "List this node's pods",
		Example: "  clustermesh endpoint list --node east/node1\n  clustermesh endpoint list -o yaml",
		Filter: func(all []api.Endpoint, only cli.Selection) []api.Endpoint {
			return slices.DeleteFunc(all, func(ep api.Endpoint) bool { return !only.Matches(ep.ID()) })
		},
		Get:   (*api.Client).Endpoints,
		Watch: (*api.Client).WatchEndpoints,
		Print: func(p *render.Printer, endpoints []api.Endpoint) {
			t := render.NewTable("ENDPOINT", "ADDRESS", "IDENTITY", "LABELS", "LINK", "STATE", "STATUS")
			t.Optional("LINK", "LABELS", "IDENTITY")
			for _, ep := range endpoints {
				t.Add(ep.ID(), joinAddresses(ep.Addresses()), ep.Identity, ep.Labels, ep.HostLink, ep.State, render.RowStatus(ep.Status))
			}
			p.Table(t)
		},
	}.Command(e))
}

func NewIdentityCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("identity", "Inspect security identities", "  clustermesh identity list", cli.Query[[]api.Identity]{
		Use:     "list",
		Short:   "List the identities of all clusters and their labels",
		Example: "  clustermesh identity list --node east/node1\n  clustermesh identity list -o json",
		Get:     (*api.Client).Identities,
		Watch:   (*api.Client).WatchIdentities,
		Print: func(p *render.Printer, identities []api.Identity) {
			t := render.NewTable("IDENTITY", "CLUSTER", "LABELS")
			t.Optional()
			for _, id := range identities {
				t.Add(id.Number, id.Cluster, id.Labels)
			}
			p.Table(t)
		},
	}.Command(e))
}

func NewAddressCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("address", "Look up IP addresses", "  clustermesh address list", cli.Query[[]api.Address]{
		Use:     "list",
		Short:   "List the IP addresses of all clusters with their owner and node",
		Example: "  clustermesh address list --node east/node1\n  clustermesh address list 10.2.2.4",
		Filter: func(all []api.Address, only cli.Selection) []api.Address {
			ip, err := netip.ParseAddr(only.Name)
			return slices.DeleteFunc(all, func(a api.Address) bool {
				if err == nil {
					return !a.Prefix.Contains(ip) && !a.Real.Contains(ip)
				}
				return !only.Matches(a.Endpoint)
			})
		},
		Get:   (*api.Client).Addresses,
		Watch: (*api.Client).WatchAddresses,
		Print: func(p *render.Printer, addresses []api.Address) {
			t := render.NewTable("PREFIX", "IDENTITY", "NODE", "NODE ADDRESS", "ENDPOINT", "STATUS")
			t.Optional("NODE ADDRESS", "IDENTITY", "NODE")
			for _, a := range addresses {
				t.Add(a.Prefix.String()+render.RealSuffix(a.Real.Addr()), a.Identity, a.Cluster+"/"+a.Node, a.NodeAddress, a.Endpoint, render.RowStatus(a.Status))
			}
			p.Table(t)
		},
	}.Command(e))
}

// joinAddresses formats addresses or CIDRs, as in "10.1.1.0/24, fd00:10:0:1::/64".
func joinAddresses[T fmt.Stringer](list []T) string {
	parts := make([]string, len(list))
	for i, v := range list {
		parts[i] = v.String()
	}
	return strings.Join(parts, ", ")
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
