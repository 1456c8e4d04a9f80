package servicecmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/helmvalues"
	"causeway/observe/api"
)

// delegationTTL is the TTL of the printed records, in seconds. Failover does not
// depend on it, because resolvers skip a server that does not respond.
const delegationTTL = 3600

func NewGlobalDNSCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("global-dns", "Inspect the DNS names that several clusters serve",
		"  clustermesh global-dns records\n  clustermesh global-dns list",
		newGlobalDNSListCommand(e), newGlobalDNSRecordsCommand(e), newGlobalDNSCheckCommand(e))
}

// enabledGlobalDNS fails if the cluster has no zone.
func enabledGlobalDNS(c *api.Client, ctx context.Context) (api.GlobalDNS, error) {
	g, err := c.GlobalDNS(ctx)
	if err == nil && len(g.Zones) == 0 {
		err = fmt.Errorf("global DNS is disabled: %v ZONE or, without Kubernetes, "+
			"set globalDNS.zones in the agents' configuration", helmvalues.Run("global-dns-zone", ""))
	}
	return g, err
}

func newGlobalDNSListCommand(e *cli.Env) *cobra.Command {
	return cli.Query[api.GlobalDNS]{
		Use:   "list",
		Short: "List the names with their current answers",
		Long: `List each host name, the clusters that declare it, and each one's share of the answers
that this cluster's DNS servers give. STATE says why a cluster is not preferred, and SPLIT
shows the weights or the failover order.`,
		Example: "  clustermesh global-dns list --context east\n  clustermesh global-dns list -o json",
		Get:     enabledGlobalDNS,
		Print:   printDNSNames,
	}.Command(e)
}

func printDNSNames(p *render.Printer, g api.GlobalDNS) {
	if len(g.Names) == 0 {
		p.Printf("no names: annotate a Gateway, Ingress or LoadBalancer Service with causeway.io/global-dns: \"true\"\n")
		return
	}
	t := render.NewTable("NAME", "SPLIT", "CLUSTER", "ANSWER", "SHARE", "OBJECT", "STATE")
	t.Optional("OBJECT", "SPLIT", "SHARE")
	for _, n := range g.Names {
		for _, c := range n.Clusters {
			var addresses []string
			for _, a := range c.Addresses {
				addresses = append(addresses, a.String())
			}
			state := c.State
			if n.Ignored != "" {
				state = "not served: " + n.Ignored
			}
			t.Add(n.Name, cmp.Or(n.Split, "equal"), c.Cluster, cmp.Or(strings.Join(addresses, ","), c.Hostname),
				fmt.Sprintf("%.3g%%", c.Share), c.Object, state)
		}
	}
	p.Table(t)
}

func newGlobalDNSRecordsCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.DNSZone]{
		Use:   "records",
		Short: "Print the NS and glue records to add to the parent zone",
		Long: `Print the records that delegate each zone to this cluster and its peers, in zone file
syntax. Add them to the parent zone. Run it again when a cluster joins or leaves, or a
server's address changes.`,
		Example: "  clustermesh global-dns records --context east",
		Get: func(c *api.Client, ctx context.Context) ([]api.DNSZone, error) {
			g, err := enabledGlobalDNS(c, ctx)
			for _, zone := range g.Zones {
				if err == nil && len(zone.Servers) == 0 {
					err = fmt.Errorf("no server of %s has an address yet: check the Service causeway-global-dns, "+
						"or set globalDNS.addresses", zone.Name)
				}
			}
			return g.Zones, err
		},
		Print: printDelegationRecords,
	}.Command(e)
}

func printDelegationRecords(p *render.Printer, zones []api.DNSZone) {
	for _, zone := range zones {
		var clusters []string
		for _, s := range zone.Servers {
			clusters = append(clusters, s.Cluster)
		}
		p.Printf("; Add these records to the parent zone, to delegate %s to %s.\n",
			render.Printable(zone.Name), render.Printable(strings.Join(clusters, ", ")))
		record := func(name, kind, value string) {
			p.Printf("%s. %d IN %s %s\n", render.Printable(name), delegationTTL, kind, render.Printable(value))
		}
		for _, s := range zone.Servers {
			record(zone.Name, "NS", s.Name+".")
		}
		for _, s := range zone.Servers {
			for _, a := range s.Addresses {
				if a.Is4() {
					record(s.Name, "A", a.String())
				} else {
					record(s.Name, "AAAA", a.String())
				}
			}
		}
	}
}

func newGlobalDNSCheckCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.DNSDelegation]{
		Use:   "check",
		Short: "Check the delegation at the parent zone",
		Long: `Ask a server of each zone's parent for the zone's NS records, compare them with the
clusters' servers, and query each listed server. The queries come from a node. Agents repeat
this check in the background, and "clustermesh status" reports its last result.

Exit with 1 unless every zone's delegation is ok.`,
		Example: "  clustermesh global-dns check --context east",
		Get: func(c *api.Client, ctx context.Context) ([]api.DNSDelegation, error) {
			if _, err := enabledGlobalDNS(c, ctx); err != nil {
				return nil, err
			}
			return c.DNSDelegations(ctx)
		},
		Print: printDelegations,
		Verdict: func(all []api.DNSDelegation) error {
			for _, d := range all {
				if d.State != api.DelegationOK {
					return fmt.Errorf("the delegation of %s is %s", render.Printable(d.Zone), render.Printable(d.State))
				}
			}
			return nil
		},
	}.Command(e)
}

// DelegationsText describes the zones in a line of the status.
func DelegationsText(all []api.DNSDelegation) string {
	var parts []string
	for _, d := range all {
		parts = append(parts, fmt.Sprintf("%s (delegation %s)", d.Zone, d.State))
	}
	return render.Printable(strings.Join(parts, ", "))
}

func printDelegations(p *render.Printer, all []api.DNSDelegation) {
	for _, d := range all {
		p.Printf("%s: %s", render.Printable(d.Zone), render.Printable(d.State))
		if d.ParentServer != "" {
			p.Printf(", according to %s", render.Printable(d.ParentServer))
		}
		p.Printf("\n")
		for _, finding := range d.Findings {
			p.Printf("  %s\n", render.Printable(finding))
		}
	}
}
