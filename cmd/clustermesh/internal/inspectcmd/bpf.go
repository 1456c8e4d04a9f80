package inspectcmd

import (
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/flowcmd"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewBPFCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("bpf", "Inspect BPF maps and drop counters", `  clustermesh bpf lb list
  clustermesh bpf drops`,
		cli.ParentCommand("lb", "Inspect the load balancing maps", "  clustermesh bpf lb list", newBPFLBCommand(e)),
		cli.ParentCommand("address", "Inspect the address map", "  clustermesh bpf address list", newBPFAddressCommand(e)),
		newBPFDropsCommand(e))
}

func newBPFLBCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.BPFFrontend]{
		Use:     "list",
		Short:   "List Service frontends, their backends and backend state",
		Example: "  clustermesh bpf lb list --node east/node1\n  clustermesh bpf lb list -o json",
		Get:     (*api.Client).BPFLB,
		Print:   func(p *render.Printer, frontends []api.BPFFrontend) { p.Table(bpfLBTable(frontends)) },
	}.Command(e)
}

// States of a backend in the kernel.
const (
	stateActive      = "active"
	stateQuarantined = "quarantined"
	// stateFailOpen applies if all backends are quarantined. They then still get new
	// connections.
	stateFailOpen = "active (fail open)"
)

func bpfLBTable(frontends []api.BPFFrontend) *render.Table {
	t := render.NewTable("FRONTEND", "SERVICE", "LEVEL", "AFFINITY", "GROUP", "SLOT", "BACKEND", "STATE", "NODE", "ENDPOINT")
	t.Optional("SLOT", "GROUP", "AFFINITY", "LEVEL", "ENDPOINT", "NODE", "SERVICE")
	for _, f := range frontends {
		frontend := render.HostPort(f.Address, f.Port, f.Protocol)
		if f.Outside {
			frontend += "/outside" + render.SourcesSuffix(f.Sources)
		}
		if f.Redirect {
			frontend += "/redirect"
		}
		level := "L4"
		if f.L7 {
			level = "L7"
		}
		add := func(state string, backends []api.BPFBackend) {
			for _, b := range backends {
				t.Add(frontend, f.Service, level, f.Affinity, b.Group, b.Slot, render.HostPort(b.Address, b.Port, f.Protocol), state, render.NodeName(b.Cluster, b.Node), b.Endpoint)
			}
		}
		if len(f.Backends)+len(f.Quarantined) == 0 {
			t.Add(frontend, f.Service, level, f.Affinity, "", "", "none", "", "", "")
		}
		state := stateActive
		if f.FailOpen {
			state = stateFailOpen
		}
		add(state, f.Backends)
		add(stateQuarantined, f.Quarantined)
	}
	return t
}

func newBPFAddressCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.BPFAddress]{
		Use:     "list",
		Short:   "List addresses with their identity and node",
		Example: "  clustermesh bpf address list --node east/node1",
		Get:     (*api.Client).BPFAddresses,
		Print: func(p *render.Printer, addresses []api.BPFAddress) {
			t := render.NewTable("PREFIX", "IDENTITY", "LABELS", "NODE", "ENDPOINT", "WHERE")
			t.Optional("LABELS", "ENDPOINT", "NODE")
			for _, a := range addresses {
				t.Add(a.Prefix, a.Identity, a.Labels, render.NodeName(a.Cluster, a.Node), a.Endpoint, forwardingText(a))
			}
			p.Table(t)
		},
	}.Command(e)
}

func newBPFDropsCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.BPFDrop]{
		Use:     "drops",
		Short:   "Show dropped packet counts by reason",
		Example: "  clustermesh bpf drops --node east/node1\n  clustermesh bpf drops -o json",
		Get:     (*api.Client).BPFDrops,
		Print: func(p *render.Printer, drops []api.BPFDrop) {
			t := render.NewTable("REASON", "DIRECTION", "PACKETS", "BYTES")
			for _, d := range drops {
				t.Add(d.Reason, d.Direction, d.Packets, d.Bytes)
			}
			p.Table(t)
			for _, d := range drops {
				if len(d.Denied) > 0 {
					p.Printf("\n")
					flowcmd.PrintPolicyFlows(p, d.Denied)
				}
			}
		},
	}.Command(e)
}

// forwardingText describes where packets go if this entry is their longest prefix match.
func forwardingText(a api.BPFAddress) string {
	switch {
	case a.Blackhole:
		return "nowhere"
	case a.Tunnel == "":
		return "this node"
	}
	return "tunnel to " + a.Tunnel
}
