//go:build linux && !client && image

package testbedcmd

import (
	"causeway/cmd/clustermesh/internal/cli"

	"github.com/spf13/cobra"
)

const notInImage = "is not in the container image, which has no commands that kill nodes or drop packets: " +
	`use the CLI from a Linux archive or package, or run "go build ./cmd/clustermesh"`

func NewDemoCommand(*cli.Env) *cobra.Command    { return omitted("demo") }
func NewTestbedCommand(*cli.Env) *cobra.Command { return omitted("testbed") }

func omitted(name string) *cobra.Command {
	cmd := cli.Unavailable(name, "This command "+notInImage, notInImage)
	cmd.Hidden = true
	return cmd
}
