//go:build linux && !client

package daemoncmd

import (
	"log/slog"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/tunnel/transit/relay"
	"causeway/tunnel/wireguard"
)

// NewWireGuardCommand returns the hidden command that an agent starts if the
// kernel lacks WireGuard.
func NewWireGuardCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "wireguard DEVICE MTU VXLANPORT [TRANSITDIR]",
		Short:   "Run a userspace WireGuard device until SIGTERM or its removal",
		Example: "  clustermesh wireguard causeway-wg0 1440 4789",
		Hidden:  true,
		Args: func(_ *cobra.Command, args []string) error {
			_, _, err := wireGuardArguments(args)
			return err
		},
		RunE: func(c *cobra.Command, args []string) error {
			mtu, port, err := wireGuardArguments(args)
			if err != nil {
				return err
			}
			if err := setTimerSlack(kernelTimerSlack); err != nil { // replaces the value inherited from the agent
				return err
			}
			trimMemory(c)
			if len(args) == 3 {
				return wireguard.Serve(c.Context(), args[0], mtu, port, e.Err)
			}
			var slot uint8
			if strings.HasSuffix(args[0], "1") { // A device's name ends in its slot.
				slot = 1
			}
			return wireguard.ServeWith(c.Context(), args[0], mtu, port, e.Err, relay.Binder(args[3], slot, slog.New(slog.NewTextHandler(e.Err, nil))))
		},
	}
}

func wireGuardArguments(args []string) (mtu int, port uint16, err error) {
	if len(args) != 3 && len(args) != 4 {
		return 0, 0, cli.UsageError("expected a device name, an MTU and a VXLAN port")
	}
	mtu, err = strconv.Atoi(args[1])
	if err != nil || mtu < 576 || mtu > 65535 {
		return 0, 0, cli.UsageError("MTU %q: want 576 to 65535 bytes", args[1])
	}
	n, err := strconv.ParseUint(args[2], 10, 16)
	if err != nil || n == 0 {
		return 0, 0, cli.UsageError("VXLAN port %q: want 1 to 65535", args[2])
	}
	return mtu, uint16(n), nil
}
