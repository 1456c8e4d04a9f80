//go:build linux && !client

package daemoncmd

import (
	"os"
	"path/filepath"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/cni"

	"github.com/spf13/cobra"
)

// RunIfPlugin runs a CNI plugin and exits, if the binary was invoked under that
// plugin's name. Its arguments are then in the environment.
func RunIfPlugin() {
	switch filepath.Base(os.Args[0]) {
	case cni.Name, cni.LoopbackName:
		os.Exit(cni.RunAs(os.Args[0]))
	}
}

// NewCNICommand returns the hidden command that a container runtime invokes under
// the plugin's name.
func NewCNICommand() *cobra.Command {
	return &cobra.Command{
		Use:   "cni",
		Short: "Run as a CNI plugin (called by the container runtime)",
		Long: `Run as a CNI plugin. The container runtime passes the request in environment variables
such as CNI_COMMAND and the network configuration on stdin. The result is written to
stdout.

The binary does the same when invoked as ` + cni.Name + `, for example through a symlink.`,
		Example: `  # Show the supported CNI versions
  clustermesh cni

  ln -s /usr/local/bin/clustermesh /opt/cni/bin/` + cni.Name,
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if code := cni.NewPlugin().Run(); code != 0 {
				return &cli.ExitError{Code: code} // the plugin has printed the error
			}
			return nil
		},
	}
}
