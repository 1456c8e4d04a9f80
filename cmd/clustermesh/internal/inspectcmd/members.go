package inspectcmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewMembersCommand(e *cli.Env) *cobra.Command {
	return cli.Query[*api.Members]{
		Use:   "members",
		Short: "Show node and cluster liveness from gossip",
		Long: `Show this node's gossip pools, the state of each node and cluster, and the last 20
changes.

Node states:
  alive               healthy
  agent-down          only the datapath responds; backends stay in service
  suspect, dead       no response; backends get no new connections
  left                drained, then stopped
  unknown             its cluster is unreachable (JSON has the last reported state)

Cluster states:
  reachable           healthy
  control-plane-down  only the datapath responds; backends stay in service
  unreachable         no response to most local speakers; backends get no new connections

This node's own probes override these states for its connections. IN SERVICE shows the
result, and STATE says where they disagree.`,
		Example: `  clustermesh members
  clustermesh members --node east/node1 --watch
  clustermesh members -o json | jq '.nodes[] | select(.state != "alive")'`,
		Get:   (*api.Client).Members,
		Watch: (*api.Client).WatchMembers,
		Print: printMembers,
	}.Command(e)
}

func printMembers(p *render.Printer, m *api.Members) {
	if !m.Enabled {
		p.Printf("gossip is disabled: gossip.keyFile is not set on this node\n")
		return
	}
	p.Table(poolTable(m.Pools))
	p.Printf("\n")
	p.Table(livenessTable(p, m))
	if len(m.Clusters) > 1 {
		p.Printf("\n")
		p.Table(clusterTable(p, m))
	}
	if len(m.Transitions) > 0 {
		p.Printf("\n")
		p.Table(transitionTable(m.Transitions))
	}
}

func poolTable(pools []api.Pool) *render.Table {
	t := render.NewTable("POOL", "MEMBERS", "PROBES", "HEALTH", "UDP")
	t.Optional("PROBES")
	for _, pool := range pools {
		udp := "passes"
		for _, member := range pool.Members {
			if member.UDPBlocked {
				udp = "blocked to " + member.Node
			}
		}

		health := "ok"
		if pool.Health > 0 {
			health = fmt.Sprintf("slow (score %d)", pool.Health)
		}
		t.Add(pool.Name, len(pool.Members), fmt.Sprintf("every %d ms, timeout %d ms", pool.ProbeInterval, pool.ProbeTimeout), health, udp)
	}
	return t
}

func livenessTable(p *render.Printer, m *api.Members) *render.Table {
	t := render.NewTable("NODE", "ADDRESS", "ROLE", "RTT", "SINCE", "IN SERVICE", "STATE")
	t.Optional("ROLE", "RTT", "ADDRESS", "SINCE")
	for _, n := range m.Nodes {
		role := ""
		switch {
		case n.Speaker && n.Here:
			role = "speaker (this node)"
		case n.Speaker:
			role = "speaker"
		case n.Here:
			role = "here"
		}
		since := ""
		if !n.ProbeFailed.IsZero() && !n.Accused {
			since = p.Age(n.ProbeFailed) + " ago"
		} else if !n.Since.IsZero() {
			since = p.Age(n.Since) + " ago"
		}
		t.Add(n.Cluster+"/"+n.Node, n.Address, role, rtt(n.RTT), since, yesNo(!n.Quarantined), livenessText(n, m.Clusters))
	}
	return t
}

// livenessText formats a node's liveness state with its details.
func livenessText(n api.NodeLiveness, clusters []identity.Reach) string {
	state := string(n.State)
	// Only a node's own cluster can report its failure.
	unreachable := func(c identity.Reach) bool { return c.Cluster == n.Cluster && c.State == identity.Unreachable }
	switch {
	case n.Probe == identity.ProbeReachable && n.State == identity.NodeAlive:
		n.Reason = "most speakers have lost it, but this node reaches it"
	case n.Probe == identity.ProbeReachable:
		state += ", but this node reaches it"
	case n.State == identity.NodeAlive && slices.ContainsFunc(clusters, unreachable):
		state = "unknown"
	case !n.ProbeFailed.IsZero() && !n.Accused && n.State != identity.NodeLeft:
		state += ", unreachable from this node"
	}
	if n.Draining && n.State != identity.NodeLeft {
		state += ", draining"
	}
	if why := cmp.Or(n.Reason, n.Suspicion); why != "" {
		state += ": " + why
	}
	return state
}

func rtt(ms float64) string {
	if ms == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f ms", ms)
}

func clusterTable(p *render.Printer, m *api.Members) *render.Table {
	t := render.NewTable("CLUSTER", "SPEAKERS", "RTT", "VOTES", "SINCE", "STATE")
	t.Optional("SPEAKERS", "VOTES", "RTT")
	for _, c := range m.Clusters {
		state := string(c.State)
		if c.Reason != "" {
			state += ": " + c.Reason
		}
		if lost := lostBy(c.Votes); lost != "" {
			state += " (lost by " + lost + ")"
		}
		t.Add(c.Cluster, strings.Join(m.Speakers[c.Cluster], ","), rtt(c.RTT), votes(c.Votes), p.Age(c.Since)+" ago", state)
	}
	return t
}

// lostBy names the speakers that cannot reach a cluster.
func lostBy(votes map[string]bool) string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(votes)), func(name string) bool { return votes[name] })
	return strings.Join(names, ", ")
}

// votes formats the number of local speakers that can reach a cluster.
func votes(by map[string]bool) string {
	if len(by) == 0 {
		return ""
	}
	reached := 0
	for _, ok := range by {
		if ok {
			reached++
		}
	}
	return fmt.Sprintf("%d of %d", reached, len(by))
}

func transitionTable(transitions []api.Transition) *render.Table {
	t := render.NewTable("AT", "WHO", "FROM", "TO", "BY", "REASON")
	t.Optional("BY", "FROM")
	for _, x := range transitions {
		t.Add(x.At.Local().Format("15:04:05.000"), x.Subject, x.From, x.To, x.By, x.Reason)
	}
	return t
}
