//go:build !linux || client

package testbedcmd

import (
	"causeway/cmd/clustermesh/internal/cli"

	"github.com/spf13/cobra"
)

func NewDemoCommand(*cli.Env) *cobra.Command { return cli.LinuxOnly("demo", "Run a two-cluster demo") }
func NewTestbedCommand(*cli.Env) *cobra.Command {
	return cli.LinuxOnly("testbed", "Run local test clusters")
}
