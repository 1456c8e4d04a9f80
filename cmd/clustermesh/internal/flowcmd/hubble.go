package flowcmd

import (
	"fmt"
	"net"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/version"
	"causeway/observe/flow"
	"causeway/observe/hubble"

	"github.com/spf13/cobra"
)

// hubbleAddress is where the hubble CLI connects by default.
const hubbleAddress = "127.0.0.1:4245"

func NewHubbleCommand(e *cli.Env) *cobra.Command {
	address := hubbleAddress
	cmd := &cobra.Command{
		Use:   "hubble",
		Short: "Serve Hubble's API on this machine, for the hubble CLI",
		Long: `Serve the mesh's flows over Hubble's gRPC API until interrupted, so that "hubble observe"
works on this machine without options (see docs/use/flows.md#hubble-api). With --context, it needs
permission to exec into the agent's pods. The port has no authentication, so every user of
this machine can read flows while the command runs.`,
		Example: "  clustermesh hubble --context east\n  clustermesh hubble --listen 127.0.0.1:14245",
		Args: func(cmd *cobra.Command, args []string) error {
			if names, err := e.Contexts(cmd); err == nil && len(names) > 1 {
				return cli.UsageError("hubble connects to one cluster, which also queries its peers: specify a single --context")
			}
			return cobra.NoArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error { return serveHubble(e, cmd, address) },
	}
	cmd.Flags().StringVar(&address, "listen", address, "loopback `IP:PORT` to listen on")
	return cmd
}

func serveHubble(e *cli.Env, cmd *cobra.Command, address string) error {
	if err := hubble.CheckLoopback(address); err != nil {
		return cli.UsageError("--listen %w", err)
	}
	c, err := e.StreamingClient(cmd)
	if err != nil {
		return err
	}
	defer c.Close()
	// This fails now, and not at the first query, if the agent cannot serve flows.
	nodes, err := c.Observer().Nodes(cmd.Context(), flow.Node)
	if err != nil {
		return err
	}
	server := hubble.Server{Flows: c.Observer(), Version: version.Current()}
	for _, n := range nodes {
		server.Name = render.Printable(n.Node)
		if n.Error != "" {
			return fmt.Errorf("%s: %s", n.Node, n.Error)
		}
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("%w: choose another port with --listen", err)
	}
	observe := "hubble observe"
	if l.Addr().String() != hubbleAddress {
		observe += " --server " + l.Addr().String()
	}
	fmt.Fprintf(e.Out, "serving Hubble's API on %s through %s; try: %s\n", l.Addr(), server.Name, observe)
	return server.Serve(cmd.Context(), l)
}
