package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

func newStatusCommand(e *env) *cobra.Command {
	var wait time.Duration
	var cmd *cobra.Command
	cmd = query[*api.Status]{
		use:   "status",
		short: "Show the health of a node and its peers",
		long: `Show a node's health: ok, degraded (working but impaired, for example by packet loss)
or problems. On a terminal, a summary follows. With --verbose, or in a pipe, the output
has the node's etcd connections, peers, tables, datapath, recent membership changes and
rejected entries.

With --wait, poll until the node is healthy and all peers are connected, or until the
timeout. Peers that have left are ignored.

Each problem ends with an [ID], which is a heading in docs/use/troubleshooting.md.

Exit codes:
  0    ok or degraded
  1    problems (listed first), or the request failed
  2    usage error, or no agent found
  130  interrupted while waiting`,
		example: `  clustermesh status
  clustermesh status --verbose
  clustermesh status --wait 30s
  clustermesh status --node east/node1 --watch
  clustermesh status -o json | jq .stores`,
		get: func(c *api.Client, ctx context.Context) (s *api.Status, err error) {
			if wait > 0 {
				s, err = e.waitWell(ctx, c, wait)
			} else {
				s, err = c.Status(ctx)
			}
			if err == nil {
				e.checkAuthority(ctx, cmd, s)
			}
			return s, err
		},
		watch: (*api.Client).WatchStatus,
		print: func(p *printer, s *api.Status) {
			if e.summarize() {
				printStatusSummary(p, s)
			} else {
				printStatus(p, s)
			}
		},
		verdict: func(s *api.Status) error {
			switch lacking := lacks(s); {
			case wait > 0 && len(lacking) > 0:
				return fmt.Errorf("not healthy within %s: %s", duration(wait), strings.Join(lacking, "; "))
			case !s.OK:
				return &exitError{code: exitFailed}
			}
			return nil
		},
	}.command(e)
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait up to this long for a healthy node and connected peers")
	e.verboseFlag(cmd, "show all details")
	cmd.MarkFlagsMutuallyExclusive("wait", "watch")
	return cmd
}

// printVerdict prints the overall result and each problem with its ID.
func printVerdict(p *printer, s *api.Status) {
	verdict := p.paint(green, "ok")
	switch {
	case !s.OK:
		verdict = p.paint(red, "problems")
	case len(s.Degraded) > 0:
		verdict = p.paint(yellow, "degraded")
	}
	p.printf("%s: %s\n", printable(s.Cluster+"/"+s.Node), verdict)
	for _, problem := range s.AllProblems() {
		colour, id := red, ""
		if problem.Degraded {
			colour = yellow
		}
		if problem.ID != "" {
			id = " [" + printable(problem.ID) + "]"
		}
		p.printf("  - %s%s\n", p.paint(colour, printable(problem.Message)), id)
	}
}

func printStatus(p *printer, s *api.Status) {
	printVerdict(p, s)
	pods := "pod CIDR " + s.PodCIDR
	if s.NodeNumber != 0 {
		pods = fmt.Sprintf("node number %d, pods routed by address", s.NodeNumber)
		if len(s.PodRanges) > 0 {
			pods += " in " + listed(s.PodRanges[:min(len(s.PodRanges), 3)])
		}
		if more := len(s.PodRanges) - 3; more > 0 {
			pods += fmt.Sprintf(" and %d more CIDRs", more)
		}
	}
	p.printf("  cluster ID %d, address %s, %s\n", s.ClusterID, s.Address, pods)
	p.printf("  datapath %s on %s, pod MTU %d, %d packets dropped\n", s.Datapath.Attach, s.Datapath.Device, s.Datapath.PodMTU, s.Datapath.Drops)
	if text := encryptionText(s.Encryption); text != "" {
		p.printf("  %s\n", text)
	}
	if text := bigTCPText(s.BigTCP); text != "" {
		p.printf("  BIG TCP %s\n", text)
	}
	if text := delegationsText(s.DNSDelegations); text != "" {
		p.printf("  global DNS %s\n", text)
	}
	if text := credentialsText(s.Credentials); text != "" {
		p.printf("  credentials %s\n", text)
	}
	if text := transitText(s.Transit); text != "" {
		p.printf("  transit %s\n", text)
	}
	if text := l7Text(s.L7); text != "" {
		p.printf("  %s\n", text)
	}
	if text := gatewayProxyText(s.L7); text != "" {
		p.printf("  %s\n", text)
	}
	if s.Kubernetes != nil {
		p.printf("  %s\n", kubernetesText(s.Kubernetes))
	}
	if text := exporterText(p, s.Exporter); text != "" {
		p.printf("  %s\n", text)
	}
	if len(s.Federated) > 0 {
		p.printf("  federated with %s\n", federatedText(s.Federated))
	}
	p.printf("  version %s, up %s\n", printable(s.Version), p.age(s.Started))
	for _, b := range s.Behind {
		p.printf("  %s\n", behindText(b))
	}
	p.printf("\n")
	p.table(storeTable(s.Stores))
	p.printf("\n")
	for i := range s.Peers {
		p.printf("peer ")
		peer := s.Peers[i]
		// The verdict already lists most reasons, with their IDs.
		peer.Why = slices.DeleteFunc(slices.Clone(peer.Why), func(why string) bool {
			return slices.Contains(s.Problems, fmt.Sprintf("peer %s is %s: %s", peer.Name, peer.State, why))
		})
		printPeer(p, &peer)
		p.printf("\n")
	}
	if s.Gossip.Enabled {
		printMembers(p, &s.Gossip)
		p.printf("\n")
	}
	p.table(countTable(s.Tables))
	if len(s.Refusals) > 0 {
		p.printf("\n")
		p.table(refusalTable(p, s.Refusals))
	}
}

// kubernetesText says in a line how the node stands with Kubernetes.
func kubernetesText(k *api.Kubernetes) string {
	return printable(strings.TrimSpace("Kubernetes "+k.Version) + " at " + k.Server + ", " + kubernetesState(k))
}

func kubernetesState(k *api.Kubernetes) string {
	switch {
	case !k.Connected:
		return strings.TrimSuffix("unavailable: "+k.LastError, ": ")
	case !k.Synced:
		return "syncing"
	}
	return "connected"
}

// exporterText says who publishes what a cluster of Kubernetes has for others; empty without Kubernetes.
func exporterText(p *printer, e *api.Exporter) string {
	switch {
	case e == nil:
		return ""
	case e.Leader == "":
		return "service exporter: none"
	case e.Self:
		return fmt.Sprintf("service exporter: this node, for %s, %d entries", p.age(e.Since), e.Keys)
	}
	return fmt.Sprintf("service exporter: %s, for %s", printable(e.Leader), p.age(e.Since))
}

func storeTable(stores []api.Store) *table {
	t := newTable("ETCD", "ENDPOINTS", "ENTRIES", "REJECTED", "RECONNECTS", "HEARTBEAT", "STATUS")
	for _, s := range stores {
		name := s.Cluster
		if s.Local {
			name += " (local)"
		}
		t.add(name, strings.Join(s.Endpoints, ","), s.Entries, s.Refused, s.Reconnects, heartbeat(s), storeStatus(s))
	}
	return t
}

func heartbeat(s api.Store) string {
	if s.HeartbeatAge < 0 {
		return "none"
	}
	return duration(time.Duration(s.HeartbeatAge)*time.Millisecond) + " ago"
}

func storeStatus(s api.Store) string {
	switch {
	case !s.Connected:
		return strings.TrimSuffix("unavailable: "+s.LastError, ": ")
	case !s.Synced:
		return "syncing"
	case len(s.Via) > 0:
		return "synced via " + strings.Join(s.Via, ",")
	}
	return "synced"
}

func countTable(tables map[string]api.Table) *table {
	t := newTable("TABLE", "ROWS", "PENDING", "ERRORS")
	for _, name := range slices.Sorted(maps.Keys(tables)) {
		t.add(name, tables[name].Rows, tables[name].Pending, tables[name].Errors)
	}
	return t
}

func refusalTable(p *printer, refusals []api.Refusal) *table {
	t := newTable("REJECTED FROM", "TIMES", "LAST", "KEY", "REASON")
	for _, r := range refusals {
		t.add(r.Cluster, r.Count, p.age(r.Last)+" ago", r.Key, r.Reason)
	}
	return t
}
