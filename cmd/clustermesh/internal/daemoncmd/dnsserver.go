//go:build linux && !client

package daemoncmd

import (
	"log/slog"

	"causeway/agent/host/hostdns"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/lb/globaldns/server"

	"github.com/spf13/cobra"
)

// NewDNSServerCommand is the process that an agent starts for global DNS. BUILD
// only lets a later agent see whether the process is outdated.
func NewDNSServerCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "dns-server DIR BUILD LISTEN",
		Short:   "Run a node's global DNS server until SIGTERM",
		Example: "  clustermesh dns-server /var/lib/causeway/dns dev 192.0.2.11:53",
		Hidden:  true,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 3 {
				return cli.UsageError("expected a directory, a build ID and a listen address")
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			trimMemory(c)
			return server.RunUnprivileged(c.Context(), args[0], args[2], slog.New(slog.NewTextHandler(e.Err, nil)))
		},
	}
}

// NewHostDNSCommand is the process that an agent starts for a host's Service names.
func NewHostDNSCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "host-dns DIR SETTINGS",
		Short:   "Run a host's DNS server until SIGTERM",
		Example: "  clustermesh host-dns /var/lib/causeway/host-dns {}",
		Hidden:  true,
		Args:    cobra.ExactArgs(2),
		RunE: func(c *cobra.Command, args []string) error {
			trimMemory(c)
			return hostdns.Serve(c.Context(), args[0], args[1])
		},
	}
}
