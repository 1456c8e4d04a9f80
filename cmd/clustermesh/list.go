package main

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

func newNodeCommand(e *env) *cobra.Command {
	cmd := family("node", "List, admit, remove and revoke nodes", "  clustermesh node list\n  clustermesh node revoke node3 --context east", newNodeForgetCommand(e), query[[]api.Node]{
		use:     "list",
		short:   "List the nodes of all clusters",
		example: "  clustermesh node list --node east/node1\n  clustermesh node list --watch",
		get:     (*api.Client).Nodes,
		watch:   (*api.Client).WatchNodes,
		print: func(p *printer, nodes []api.Node) {
			t := newTable("NODE", "ADDRESS", "PODS", "HERE", "STATUS")
			for _, n := range nodes {
				pods := listed(n.PodCIDRs)
				if n.RealPodCIDRs != nil {
					pods += " (real: " + listed(n.RealPodCIDRs) + ")"
				}
				if n.Numbered() {
					pods = "by address"
				}
				t.add(n.Cluster+"/"+n.Name, n.Address.String()+there(n.RealAddress), pods, yes(n.Local), rowStatus(n.Status))
			}
			p.table(t)
		},
	}.command(e))
	cmd.AddCommand(newNodeCredentialsCommand(e), newNodeTokenCommand(e), newNodeRevokeCommand(e), newNodeReadmitCommand(e))
	return cmd
}

func newNodeForgetCommand(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "forget NODE",
		Short: "Remove a decommissioned node from the mesh",
		Long: `Remove an unreachable node of this cluster from all clusters. Otherwise it is reported
as a problem for 15 minutes. Nodes deleted from Kubernetes are removed automatically.`,
		Example: "  clustermesh node forget node3",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.adminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			name := args[0][strings.LastIndexByte(args[0], '/')+1:]
			if err := c.ForgetNode(cmd.Context(), name); err != nil {
				return err
			}
			fmt.Fprintf(e.out, "removed node %s\n", printable(name))
			return nil
		},
	}
}

func newEndpointCommand(e *env) *cobra.Command {
	return family("endpoint", "Inspect this node's pods", "  clustermesh endpoint list", query[[]api.Endpoint]{
		use:     "list",
		short:   "List this node's pods",
		example: "  clustermesh endpoint list --node east/node1\n  clustermesh endpoint list -o yaml",
		pick: func(all []api.Endpoint, only picked) []api.Endpoint {
			return slices.DeleteFunc(all, func(ep api.Endpoint) bool { return !only.has(ep.ID()) })
		},
		get:   (*api.Client).Endpoints,
		watch: (*api.Client).WatchEndpoints,
		print: func(p *printer, endpoints []api.Endpoint) {
			t := newTable("ENDPOINT", "ADDRESS", "IDENTITY", "LABELS", "LINK", "STATE", "STATUS")
			for _, ep := range endpoints {
				t.add(ep.ID(), listed(ep.Addresses()), ep.Identity, ep.Labels, ep.HostLink, ep.State, rowStatus(ep.Status))
			}
			p.table(t)
		},
	}.command(e))
}

func newIdentityCommand(e *env) *cobra.Command {
	return family("identity", "Inspect security identities", "  clustermesh identity list", query[[]api.Identity]{
		use:     "list",
		short:   "List the identities of all clusters and their labels",
		example: "  clustermesh identity list --node east/node1\n  clustermesh identity list -o json",
		get:     (*api.Client).Identities,
		watch:   (*api.Client).WatchIdentities,
		print: func(p *printer, identities []api.Identity) {
			t := newTable("IDENTITY", "CLUSTER", "LABELS")
			for _, id := range identities {
				t.add(id.Number, id.Cluster, id.Labels)
			}
			p.table(t)
		},
	}.command(e))
}

func newAddressCommand(e *env) *cobra.Command {
	return family("address", "Look up IP addresses", "  clustermesh address list", query[[]api.Address]{
		use:     "list",
		short:   "List the IP addresses of all clusters with their owner and node",
		example: "  clustermesh address list --node east/node1\n  clustermesh address list 10.2.2.4",
		pick: func(all []api.Address, only picked) []api.Address {
			ip, err := netip.ParseAddr(only.name)
			return slices.DeleteFunc(all, func(a api.Address) bool {
				if err == nil {
					return !a.Prefix.Contains(ip) && !a.Real.Contains(ip)
				}
				return !only.has(a.Endpoint)
			})
		},
		get:   (*api.Client).Addresses,
		watch: (*api.Client).WatchAddresses,
		print: func(p *printer, addresses []api.Address) {
			t := newTable("PREFIX", "IDENTITY", "NODE", "NODE ADDRESS", "ENDPOINT", "STATUS")
			for _, a := range addresses {
				t.add(a.Prefix.String()+there(a.Real.Addr()), a.Identity, a.Cluster+"/"+a.Node, a.NodeAddress, a.Endpoint, rowStatus(a.Status))
			}
			p.table(t)
		},
	}.command(e))
}

// there follows a local name with what its own cluster calls the address; it is
// empty for the invalid one.
func there(real netip.Addr) string {
	if !real.IsValid() {
		return ""
	}
	return " (real: " + real.String() + ")"
}

// listed shows addresses or prefixes, "10.1.1.0/24, fd00:10:0:1::/64".
func listed[T fmt.Stringer](list []T) string {
	parts := make([]string, len(list))
	for i, v := range list {
		parts[i] = v.String()
	}
	return strings.Join(parts, ", ")
}

func yes(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
