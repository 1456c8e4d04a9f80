package installcmd

import (
	"io"
	"net"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/remote"

	"github.com/spf13/cobra"
)

// NewHandOnCommand returns the hidden command that --context runs in an agent's pod.
func NewHandOnCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     remote.SocketCommand,
		Short:   "Relay stdin and stdout to the agent's socket",
		Example: "  clustermesh socket",
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			socket, err := e.Socket(cmd)
			if err != nil {
				return err
			}
			var d net.Dialer
			conn, err := d.DialContext(cmd.Context(), "unix", socket)
			if err != nil {
				return err
			}
			defer conn.Close()
			if _, err := e.Out.Write([]byte{remote.SocketReady}); err != nil {
				return err
			}
			go func() {
				// Cancel the request when the client disconnects.
				_, _ = io.Copy(conn, e.In)
				_ = conn.Close()
			}()
			_, _ = io.Copy(e.Out, conn)
			return nil
		},
	}
}
