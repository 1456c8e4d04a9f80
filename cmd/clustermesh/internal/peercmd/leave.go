//go:build linux && !client

package peercmd

import (
	"causeway/agent/host/hostgroup"
	"causeway/cmd/clustermesh/internal/cli"

	"github.com/spf13/cobra"
)

func NewLeaveCommand(e *cli.Env) *cobra.Command {
	o := hostgroup.LeaveOptions{Print: progressOf(e)}
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Remove this host from its mesh",
		Long: `Undo "clustermesh join": drain this host, remove it from its group, stop Causeway,
restore DNS and routes, and delete the keys and state. A group's first host leaves last,
and disconnects the group.

If the mesh is unreachable, the host leaves anyway and prints what to run there. On a copy of
a joined machine, it only cleans that machine.

Exit codes:
  0  the host has left, or was in no group
  1  failed, or other hosts depend on this one
  2  usage error`,
		Example: "  clustermesh leave",
		Args:    cobra.NoArgs,
		PreRunE: onThisHost,
		RunE:    func(cmd *cobra.Command, _ []string) error { return hostgroup.Leave(cmd.Context(), o) },
	}
	cmd.Flags().BoolVar(&o.Force, "force", false, "on the first host, disconnect the group even if it has other hosts")
	cmd.Flags().BoolVar(&o.KeepState, "keep-state", false, `only stop and restore the network, until "join --resume"`)
	cmd.MarkFlagsMutuallyExclusive("force", "keep-state")
	return cmd
}
