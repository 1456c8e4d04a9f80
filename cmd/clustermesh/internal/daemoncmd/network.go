//go:build linux && !client

package daemoncmd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/cni"

	"github.com/spf13/cobra"
)

func NewNetworkCommand(e *cli.Env) *cobra.Command {
	create := newNetworkCreateCommand(e)
	return cli.ParentCommand("network", "Connect containers on a host without Kubernetes", create.Example, create)
}

func newNetworkCreateCommand(e *cli.Env) *cobra.Command {
	var network cni.Network
	var labels []string
	var confDir, binDir string
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a CNI network for Podman or containerd",
		Long: `Install the CNI plugin on this host, and create or replace a network. Containers that
start in it join the mesh like pods, with its namespace and labels, so Services and
policies select them. Needs root, and a running agent without Kubernetes.`,
		Example:           `  clustermesh network create web --namespace shop --labels app=web`,
		ValidArgsFunction: cobra.NoFileCompletions,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError("expected the network's name")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			network.Name = args[0]
			if network.Labels, err = cni.ParseLabels(strings.Join(labels, ",")); err == nil {
				err = network.Check()
			}
			if err != nil {
				return cli.UsageError("%v", err)
			}
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			state, err := c.CNI(cmd.Context())
			if err != nil {
				return err
			}
			if !state.Containers {
				return errors.New("this agent connects only Kubernetes pods: use a host without Kubernetes")
			}
			if network.Socket, err = filepath.Abs(c.Socket()); err != nil {
				return err
			}
			program, err := os.Executable()
			if err != nil {
				return err
			}
			file, err := network.Install(cni.ProgramBeside(program), confDir, binDir)
			if err != nil {
				return err
			}
			fmt.Fprintf(e.Out, "wrote %s; start containers with --network %s\n", file, network.Name)
			if !state.DNS {
				e.Warnf("they get no Service names until you set hostDNS.enabled in the agent's configuration")
			}
			return nil
		},
	}
	cmd.Flags().StringVarP(&network.Namespace, "namespace", "n", "default", "the containers' `NAMESPACE`")
	cmd.Flags().StringSliceVar(&labels, "labels", nil, "the containers' labels, as comma-separated `KEY=VALUE`")
	cmd.Flags().StringVar(&confDir, "cni-conf-dir", cni.DefaultConfDir, "the runtime's `DIR` of networks")
	cmd.Flags().StringVar(&binDir, "cni-bin-dir", cni.DefaultBinDir, "the runtime's `DIR` of plugins")
	return cmd
}
