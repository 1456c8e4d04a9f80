package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"causeway/agent/api"
)

// delegationTTL is the TTL of the printed records, in seconds. Failover does not
// depend on it, because resolvers skip a server that does not respond.
const delegationTTL = 3600

func newGlobalDNSCommand(e *env) *cobra.Command {
	return family("global-dns", "Inspect the DNS names that several clusters serve",
		"  clustermesh global-dns records\n  clustermesh global-dns list",
		newGlobalDNSListCommand(e), newGlobalDNSRecordsCommand(e), newGlobalDNSCheckCommand(e))
}

// enabledGlobalDNS fails if the cluster has no zone.
func enabledGlobalDNS(c *api.Client, ctx context.Context) (api.GlobalDNS, error) {
	g, err := c.GlobalDNS(ctx)
	if err == nil && len(g.Zones) == 0 {
		err = errors.New("global DNS is disabled: run clustermesh upgrade --global-dns-zone ZONE or, " +
			"without Kubernetes, set globalDNS.zones in the agents' configuration")
	}
	return g, err
}

func newGlobalDNSListCommand(e *env) *cobra.Command {
	return query[api.GlobalDNS]{
		use:   "list",
		short: "List the names with their current answers",
		long: `List each host name, the clusters that declare it, and each one's share of the answers
that this cluster's DNS servers give. STATE says why a cluster is not preferred, and SPLIT
shows the weights or the failover order.`,
		example: "  clustermesh global-dns list --context east\n  clustermesh global-dns list -o json",
		get:     enabledGlobalDNS,
		print:   printDNSNames,
	}.command(e)
}

func printDNSNames(p *printer, g api.GlobalDNS) {
	if len(g.Names) == 0 {
		p.printf("no names: annotate a Gateway, Ingress or LoadBalancer Service with causeway.io/global-dns: \"true\"\n")
		return
	}
	t := newTable("NAME", "SPLIT", "CLUSTER", "ANSWER", "SHARE", "OBJECT", "STATE")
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
			t.add(n.Name, cmp.Or(n.Split, "equal"), c.Cluster, cmp.Or(strings.Join(addresses, ","), c.Hostname),
				fmt.Sprintf("%.3g%%", c.Share), c.Object, state)
		}
	}
	p.table(t)
}

func newGlobalDNSRecordsCommand(e *env) *cobra.Command {
	return query[[]api.DNSZone]{
		use:   "records",
		short: "Print the NS and glue records to add to the parent zone",
		long: `Print the records that delegate each zone to this cluster and its peers, in zone file
syntax. Add them to the parent zone. Run it again when a cluster joins or leaves, or a
server's address changes.`,
		example: "  clustermesh global-dns records --context east",
		get: func(c *api.Client, ctx context.Context) ([]api.DNSZone, error) {
			g, err := enabledGlobalDNS(c, ctx)
			for _, zone := range g.Zones {
				if err == nil && len(zone.Servers) == 0 {
					err = fmt.Errorf("no server of %s has an address yet: check the Service causeway-global-dns, "+
						"or set globalDNS.addresses", zone.Name)
				}
			}
			return g.Zones, err
		},
		print: printDelegationRecords,
	}.command(e)
}

func printDelegationRecords(p *printer, zones []api.DNSZone) {
	for _, zone := range zones {
		var clusters []string
		for _, s := range zone.Servers {
			clusters = append(clusters, s.Cluster)
		}
		p.printf("; Add these records to the parent zone, to delegate %s to %s.\n",
			printable(zone.Name), printable(strings.Join(clusters, ", ")))
		record := func(name, kind, value string) {
			p.printf("%s. %d IN %s %s\n", printable(name), delegationTTL, kind, printable(value))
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

func newGlobalDNSCheckCommand(e *env) *cobra.Command {
	return query[[]api.DNSDelegation]{
		use:   "check",
		short: "Check the delegation at the parent zone",
		long: `Ask a server of each zone's parent for the zone's NS records, compare them with the
clusters' servers, and query each listed server. The queries come from a node. Agents repeat
this check in the background, and "clustermesh status" reports its last result.

Exit with 1 unless every zone's delegation is ok.`,
		example: "  clustermesh global-dns check --context east",
		get: func(c *api.Client, ctx context.Context) ([]api.DNSDelegation, error) {
			if _, err := enabledGlobalDNS(c, ctx); err != nil {
				return nil, err
			}
			return c.DNSDelegations(ctx)
		},
		print: printDelegations,
		verdict: func(all []api.DNSDelegation) error {
			for _, d := range all {
				if d.State != api.DelegationOK {
					return fmt.Errorf("the delegation of %s is %s", printable(d.Zone), printable(d.State))
				}
			}
			return nil
		},
	}.command(e)
}

// delegationsText describes the zones in a line of the status.
func delegationsText(all []api.DNSDelegation) string {
	var parts []string
	for _, d := range all {
		parts = append(parts, fmt.Sprintf("%s (delegation %s)", d.Zone, d.State))
	}
	return printable(strings.Join(parts, ", "))
}

func printDelegations(p *printer, all []api.DNSDelegation) {
	for _, d := range all {
		p.printf("%s: %s", printable(d.Zone), printable(d.State))
		if d.ParentServer != "" {
			p.printf(", according to %s", printable(d.ParentServer))
		}
		p.printf("\n")
		for _, finding := range d.Findings {
			p.printf("  %s\n", printable(finding))
		}
	}
}
