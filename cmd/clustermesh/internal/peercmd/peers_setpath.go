package peercmd

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/spf13/cobra"

	"causeway/clustermesh/peering/records"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

func newSetPathCommand(e *cli.Env) *cobra.Command {
	var req api.SetPathRequest
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "set-path NAME PATH",
		Short: "Change the path to a peer without disconnecting",
		Long: `Change how this cluster and the peer NAME reach each other. Run it in either cluster.

Paths:
  direct       between the node IPs
  public       between the nodes' public addresses (1:1 NAT)
  transit      through transit nodes, which choose between UDP and TLS
  transit-udp  through transit nodes, only over UDP
  transit-tcp  through transit nodes, only over TLS
  auto         the first of direct, public and transit that works

Both clusters check the new path, move their traffic to it, and keep it only if probes
pass in both directions. Otherwise they return to the old path, even if this command is
killed. Certificates, aliases and backends stay. Connections between pods stay open, and
may stall for a second or two.

A move to or from the direct path changes the addresses by which the clusters know each
other's nodes. That ends open connections between a node's own address and the other
cluster's pods, so it needs --allow-node-address-change.

For a peer with a Peering resource, edit its spec.path instead.

Exit codes:
  0    both clusters use PATH
  1    rejected, or the new path does not work
  2    usage error, or no agent found
  130  interrupted`,
		Example: `  # Avoid lossy UDP, and later let the transit nodes choose again
  clustermesh peers set-path west transit-tcp
  clustermesh peers set-path west transit

  # Use a new VPC peering
  clustermesh peers set-path west direct --allow-node-address-change --context east`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 || args[1] == "" {
				return cli.UsageError("specify a peer and a path, such as: clustermesh peers set-path west transit-tcp")
			}
			if err := records.PathChoice(args[1]).Check(); err != nil {
				return cli.UsageError("%v", err)
			}
			return nil
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 1 {
				return pathChoices(), cobra.ShellCompDirectiveNoFileComp
			}
			return e.CompletePeers()(cmd, args, typed)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			req := req // several contexts may run at once
			req.Path = args[1]
			return connector{&e.Console}.setPath(cmd.Context(), c, args[0], req, f)
		},
	}
	e.OutputFlag(cmd, &f)
	e.DetailsFlag(cmd, "show every check")
	cmd.Flags().BoolVar(&req.AllowNodeAddressChange, "allow-node-address-change", false,
		"allow a move to or from the direct path, which ends connections that use a node's own address")
	return cmd
}

// setPath changes a peer's path, and shows the progress as a connect does.
func (cn connector) setPath(ctx context.Context, c *api.Client, peer string, req api.SetPathRequest, f render.Format) error {
	v := &connectView{p: cn.Printer(), out: cn.Out, f: f, live: cn.Terminal && f == render.FormatTable}
	event := v.event
	waiting := v.waiting
	if v.f == render.FormatTable && !cn.Detailed() {
		phases := &phaseView{connectView: v}
		defer phases.clearProgress()
		event = phases.event
		waiting = phases.waiting
	}
	open := func(ctx context.Context) iter.Seq2[api.ConnectEvent, error] { return c.SetPath(ctx, peer, req) }
	err := cli.Follow(ctx, open, event, waiting)
	outcome := fmt.Sprintf("unless the change was committed, both clusters return to the old path: "+
		"check clustermesh peers %s", peer)
	switch {
	case v.last.Stage == api.StageDone:
		return nil
	case v.last.Error != "":
		return errors.New(v.last.Error)
	case ctx.Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted; " + outcome)}
	case err != nil && v.last.Stage == "":
		return err
	}
	return errors.New("the agent or CA holder stopped before it reported a result; " + outcome)
}
