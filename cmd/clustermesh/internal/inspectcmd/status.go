package inspectcmd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/peercmd"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/cmd/clustermesh/internal/servicecmd"
	"causeway/internal/cilium"
	"causeway/internal/phrase"
	"causeway/internal/problem"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewStatusCommand(e *cli.Env) *cobra.Command {
	var wait time.Duration
	var cmd *cobra.Command
	cmd = cli.Query[*api.Status]{
		Use:   "status",
		Short: "Show the health of a cluster or a node, and of its peers",
		Long: `Show the health of a cluster or a node: ok, degraded (working but impaired, for example
by packet loss), problems, or unknown (an answer is missing). Each cause comes first, with
its age, and the problems that follow from it are folded under it. Then come the global
Services that are down or have failed over, which do not change the exit code, and the
command to run next.

With a context, all nodes of the cluster are asked at once. Equal problems are listed once,
with the nodes that report them, and nodes that do not answer are named. With --node, or on
a node without a context, the status is that node's alone.

A summary follows. --verbose lists the folded problems, and one node's etcd connections,
peers, tables, datapath, recent membership changes and rejected entries.

With --wait, poll until all is healthy and all peers are connected, or until the timeout.
Peers that have left are ignored.

Each problem ends with an [ID], which is a heading in docs/use/troubleshooting.md.

Exit codes:
  0    ok or degraded
  1    problems (listed first) or unknown, or the request failed
  2    usage error, or no agent found
  130  interrupted while waiting`,
		Example: `  clustermesh status --context east
  clustermesh status --verbose
  clustermesh status --wait 30s
  clustermesh status --node east/node1 --watch
  clustermesh status -o json | jq .stores`,
		ForCluster: true,
		Get: func(c *api.Client, ctx context.Context) (s *api.Status, err error) {
			ask := func(ctx context.Context) (*api.Status, error) {
				s, err := c.Status(ctx)
				if err != nil || !e.AsksCluster(cmd) {
					return s, err
				}
				return withNodesOf06(ctx, e, cmd, s), nil
			}

			if wait > 0 {
				s, err = waitHealthy(ctx, e, c.Socket(), ask, wait)
			} else {
				s, err = ask(ctx)
			}
			if err == nil {
				checkCA(ctx, e, cmd, s)
			}
			return s, err
		},
		Watch: (*api.Client).WatchStatus,
		Print: func(p *render.Printer, s *api.Status) {
			verdictView{Printer: p, brief: !e.Detailed(), flags: agentFlags(e.Context, cmd)}.print(s)
			if e.Detailed() {
				printStatus(p, s)
			} else {
				printStatusSummary(p, s)
			}
		},
		Verdict: func(s *api.Status) error {
			switch pending := pendingProblems(s); {
			case wait > 0 && len(pending) > 0:
				return fmt.Errorf("not healthy within %s: %s", render.Duration(wait), strings.Join(pending, "; "))
			case !s.OK:
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return nil
		},
	}.Command(e)
	cli.WaitFlag(cmd, &wait, 5*time.Minute, "all is healthy and the peers are connected")
	e.DetailsFlag(cmd, "show all details")
	cmd.MarkFlagsMutuallyExclusive("wait", "watch")
	return cmd
}

func printStatus(p *render.Printer, s *api.Status) {
	if !s.OK || len(s.Degraded)+len(s.Services) > 0 {
		p.Printf("\n")
	}
	if s.Findings != nil {
		p.Printf("Details of %s, which asked the other nodes:\n", render.Printable(s.Cluster+"/"+s.Node))
	}

	pods := "pod CIDR " + s.PodCIDR
	if s.NodeNumber != 0 {
		pods = fmt.Sprintf("node number %d, pods routed by address", s.NodeNumber)
		if len(s.PodRanges) > 0 {
			pods += " in " + joinAddresses(s.PodRanges[:min(len(s.PodRanges), 3)])
		}
		if more := len(s.PodRanges) - 3; more > 0 {
			pods += fmt.Sprintf(" and %d more CIDRs", more)
		}
	}
	p.Printf("  cluster ID %d, address %s, %s\n", s.ClusterID, s.Address, pods)
	p.Printf("  datapath %s on %s, pod MTU %d, %d packets dropped\n", s.Datapath.Attach, s.Datapath.Device, s.Datapath.PodMTU, s.Datapath.Drops)
	p.Printf("  %s\n", encryptionText(s.Encryption))
	if s.Routing != nil {
		p.Printf("  routing %s\n", strings.Join(routingLines(s.Routing), "\n    "))
	}
	if text := s.PolicyMode.Describe(); text != "" {
		p.Printf("  policy mode %s\n", render.Printable(text))
	}
	if s.Migration != "" {
		p.Printf("  migration %s\n", render.Printable(cilium.DescribeStage(s.Migration)))
	}
	p.Printf("  BIG TCP %s\n", bigTCPText(s.BigTCP))
	if text := servicecmd.DelegationsText(s.DNSDelegations); text != "" {
		p.Printf("  global DNS %s\n", text)
	}
	if text := credentialsText(s.Credentials); text != "" {
		p.Printf("  credentials %s\n", text)
	}
	if text := peercmd.TransitText(s.Transit); text != "" {
		p.Printf("  transit %s\n", text)
	}
	if text := servicecmd.L7Text(s.L7); text != "" {
		p.Printf("  %s\n", text)
	}
	if text := servicecmd.GatewayProxyText(s.L7); text != "" {
		p.Printf("  %s\n", text)
	}
	if s.Kubernetes != nil {
		p.Printf("  %s\n", kubernetesText(s.Kubernetes))
	}
	if text := exporterText(p, s.Exporter); text != "" {
		p.Printf("  %s\n", text)
	}
	if len(s.Federated) > 0 {
		p.Printf("  federated with %s\n", federatedText(s.Federated))
	}
	p.Printf("  version %s, up %s\n", render.Printable(s.Version), p.Age(s.Started))
	for _, b := range s.Behind {
		p.Printf("  %s\n", behindText(b))
	}
	p.Printf("\n")
	p.Table(etcdTable(s.Stores))
	p.Printf("\n")
	for i := range s.Peers {
		p.Printf("peer ")
		peer := s.Peers[i]
		// The verdict already lists most reasons, with their IDs.
		if reportsPeer(s, peer.Name) {
			peer.Why = slices.DeleteFunc(slices.Clone(peer.Why), func(why string) bool { return !s.ExplainedByPath(&peer, why) })
		}
		peercmd.PrintPeer(p, &peer)
		p.Printf("\n")
	}
	if s.Gossip.Enabled {
		printMembers(p, &s.Gossip)
		p.Printf("\n")
	}
	p.Table(countTable(s.Tables))
	if len(s.Refusals) > 0 {
		p.Printf("\n")
		p.Table(rejectionTable(p, s.Refusals))
	}
}

// reportsPeer reports whether the reasons why a peer is not connected are among the problems.
func reportsPeer(s *api.Status, peer string) bool {
	return slices.ContainsFunc(s.ProblemDetails, func(p api.Problem) bool {
		about := p.Subject == problem.Subject{Kind: problem.Cluster, Name: peer}
		return (p.ID == problem.Peer && p.Cluster == peer) || (p.ID == problem.Unknown && about)
	})
}

// kubernetesText summarizes the node's Kubernetes connection in one line.
func kubernetesText(k *api.Kubernetes) string {
	return render.Printable(strings.TrimSpace("Kubernetes "+k.Version) + " at " + k.Server + ", " + kubernetesState(k))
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

// exporterText names the exporter of the cluster's Kubernetes state. It is empty
// without Kubernetes.
func exporterText(p *render.Printer, e *api.Exporter) string {
	switch {
	case e == nil:
		return ""
	case e.Leader == "":
		return "service exporter: none"
	case e.Self:
		return fmt.Sprintf("service exporter: this node, for %s, %d entries", p.Age(e.Since), e.Keys)
	}
	return fmt.Sprintf("service exporter: %s, for %s", render.Printable(e.Leader), p.Age(e.Since))
}

func etcdTable(stores []api.Store) *render.Table {
	t := render.NewTable("ETCD", "ENDPOINTS", "ENTRIES", "REJECTED", "RECONNECTS", "HEARTBEAT", "STATUS")
	t.Optional("RECONNECTS", "ENDPOINTS", "REJECTED", "ENTRIES", "HEARTBEAT")
	for _, s := range stores {
		name := s.Cluster
		if s.Local {
			name += " (local)"
		}
		t.Add(name, strings.Join(s.Endpoints, ","), s.Entries, s.Refused, s.Reconnects, heartbeat(s), etcdStatus(s))
	}
	return t
}

func heartbeat(s api.Store) string {
	if s.HeartbeatAge < 0 {
		return "none"
	}
	return render.Duration(time.Duration(s.HeartbeatAge)*time.Millisecond) + " ago"
}

func etcdStatus(s api.Store) string {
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

func countTable(tables map[string]api.Table) *render.Table {
	t := render.NewTable("TABLE", "ROWS", "PENDING", "ERRORS")
	for _, name := range slices.Sorted(maps.Keys(tables)) {
		t.Add(name, tables[name].Rows, tables[name].Pending, tables[name].Errors)
	}
	return t
}

func rejectionTable(p *render.Printer, rejections []api.Refusal) *render.Table {
	t := render.NewTable("REJECTED FROM", "TIMES", "LAST", "KEY", "REASON")
	t.Optional("TIMES", "LAST")
	for _, r := range rejections {
		t.Add(r.Cluster, r.Count, p.Age(r.Last)+" ago", r.Key, r.Reason)
	}
	return t
}

// behindText describes nodes that run an outdated version.
func behindText(b api.Behind) string {
	names := phrase.SomeOf(b.Nodes, b.Count)
	return render.Printable(fmt.Sprintf("behind %s: %s of %s on %s (%s)",
		b.Newest, render.Plural(b.Count, "node"), b.Cluster, b.Version, names))
}
