//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"
	"path/filepath"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/inspectcmd"
	"causeway/observe/ui"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

// demoUI serves the UI for a demo mesh until it is interrupted.
func demoUI(e *cli.Env, cmd *cobra.Command, o testbed.DemoOptions) error {
	for _, name := range []string{"output", "requests", "samples"} {
		if cmd.Flags().Changed(name) {
			return cli.UsageError("--%s does not apply with --ui", name)
		}
	}
	listener, err := inspectcmd.ListenUI(cmd)
	if err != nil {
		return err
	}
	defer listener.Close()
	o.Report = (&demoProgress{p: e.Printer(), live: e.Terminal}).step
	served := false
	err = testbed.DemoShop(cmd.Context(), o, func(bed *testbed.Bed) error {
		state, err := bed.State()
		if err != nil {
			return err
		}
		var clients inspectcmd.UIClients
		defer clients.Close()
		var sources []ui.Source
		for _, c := range state.Clusters {
			var source ui.Source
			for _, n := range c.Nodes {
				source = append(source, clients.BedAgent(bed.Dir(), c.Name+"/"+n.Name, bed.Client(c.Name, n.Name).ForCluster()))
			}
			sources = append(sources, source)
		}
		// The test-bed's copy of the binary also exists under "go run".
		binary := filepath.Join(bed.BinDir(), "clustermesh")
		fmt.Fprintf(e.Out, `
The UI is at http://%s/

To watch a failover, kill a cluster from another terminal, and start it again:

  sudo %s testbed kill cluster west --dir %s
  sudo %[2]s testbed start cluster west --dir %[3]s

Press Ctrl-C to stop and clean up.
`, listener.Addr(), binary, bed.Dir())
		served = true
		return ui.Serve(cmd.Context(), listener, sources...)
	})
	// Once the UI is up, Ctrl-C is the normal end, so an error is the cleanup's.
	if err != nil && !served && cmd.Context().Err() != nil {
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: fmt.Errorf("interrupted: %w", err)}
	}
	return showLog(cmd, err)
}
