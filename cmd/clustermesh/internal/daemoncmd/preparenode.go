//go:build linux && !client

package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"causeway/agent"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/datapath"
	"causeway/internal/exitmarks"
	"causeway/internal/wait"
	"causeway/k8s/cni"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// NewPrepareNodeCommand returns "clustermesh prepare-node", which runs first in
// an agent's pod.
func NewPrepareNodeCommand(e *cli.Env) *cobra.Command {
	f := install.NodeFiles{}
	var check, undo, stay, ifOther, dataPath bool
	var storeData string
	cmd := &cobra.Command{
		Use:   "prepare-node",
		Short: "Prepare or clean up a Kubernetes node",
		Long: `Install the agent's certificate, the CNI plugin and its network configuration on a node.
Agent pods run this before each start. There, in chained mode, it waits for the primary
plugin's configuration, and the agent adds the plugin to the chain once it works.

After an uninstall, --undo removes the configuration and plugin. In chained mode the
plugin stays, because running pods need it. Adding --data-path also removes the
datapath and stops the proxies, which disconnects pods networked by Causeway.`,
		Example: `  clustermesh prepare-node --authority /authority
  clustermesh prepare-node --check
  clustermesh prepare-node --undo
  clustermesh prepare-node --undo --data-path`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if (stay || ifOther || dataPath || storeData != "") && !undo {
				return cli.UsageError("--stay, --if-other, --data-path and --store-data require --undo")
			}
			if check && undo {
				return cli.UsageError("--check cannot be combined with --undo")
			}
			if check {
				return checkKernel(cmd.OutOrStdout())
			}
			if stay {
				<-cmd.Context().Done()
			}
			if undo {
				err := undoNode(cmd.Context(), e.Err, f, ifOther, dataPath)
				if storeData != "" {
					err = errors.Join(err, install.RemoveStoreData(storeData))
				}
				return err
			}
			if f.Authority == "" && !f.NodeCredentials {
				return cli.UsageError("no CA specified: pass its directory with --authority DIRECTORY, or pass --node-credentials")
			}
			if f.Mode != options.ModeCNI && f.Mode != options.ModeChained {
				return cli.UsageError("invalid --mode %q: must be %s or %s", f.Mode, options.ModeCNI, options.ModeChained)
			}
			self, err := os.Executable()
			if err != nil {
				return fmt.Errorf("locate this binary: %w", err)
			}
			f.Program = cni.ProgramBeside(self)
			f.Stage = os.Getenv(install.EnvStage) != ""
			for first := true; ; first = false {
				// Exiting would put the pod in the kubelet's back-off, while other pods start.
				err := install.PrepareNode(f, e.Now())
				if !f.Stage || !errors.Is(err, install.ErrNoNetwork) || !wait.Sleep(cmd.Context(), nodePollInterval) {
					return err
				}
				if first {
					fmt.Fprintln(e.Err, "waiting:", err)
				}
			}
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.Mode, "mode", options.ModeCNI, "`MODE`: cni to provide the pod network, or chained to extend an existing CNI configuration")
	flags.StringVar(&f.Authority, "authority", "", "`DIR` containing the cluster's ca.crt and ca.key")
	flags.BoolVar(&f.NodeCredentials, "node-credentials", false, "the agent gets its own certificate: delete the shared one instead of issuing it")
	flags.StringVar(&f.PKI, "pki", "/var/lib/causeway/pki", "`DIR` for the agent's certificate")
	flags.StringVar(&f.BinDir, "cni-bin-dir", "/opt/cni/bin", "CNI plugin `DIR`")
	flags.StringVar(&f.ConfDir, "cni-conf-dir", "/etc/cni/net.d", "CNI configuration `DIR`")
	flags.BoolVar(&check, "check", false, "only probe the kernel's features, and exit with 1 if one is missing")
	flags.BoolVar(&undo, "undo", false, "remove the plugin and the configuration")
	flags.BoolVar(&stay, "stay", false, "with --undo, wait for a termination signal before cleaning up")
	flags.BoolVar(&ifOther, "if-other", false, "with --undo, clean up only if the node has another CNI plugin; otherwise give the configuration the lowest priority")
	flags.BoolVar(&dataPath, "data-path", false, "with --undo, also remove BPF programs, devices and routes; the agent must be stopped")
	flags.StringVar(&storeData, "store-data", "", "with --undo, also delete the etcd data of the installation with this `TOKEN`; etcd must be stopped")
	return cmd
}

func checkKernel(out io.Writer) error {
	if err := datapath.Check(host.ProbeNftables); err != nil {
		return err
	}
	_, err := fmt.Fprintln(out, "the kernel passes the agent's feature probes")
	return err
}

// nodePollInterval is the polling interval of prepare-node.
const nodePollInterval = 200 * time.Millisecond

// undoNode reverts prepare-node, and with dataPath the agents' changes too. With
// ifOther, a node whose only network is Causeway's keeps both. In the pods of an
// uninstall, it waits for the agent to stop and reports any leftovers.
func undoNode(ctx context.Context, log io.Writer, f install.NodeFiles, ifOther, dataPath bool) error {
	report := os.Getenv(install.EnvReport)
	if !dataPath && ctx.Err() == nil && agent.IsRunning() {
		if err := announceUninstall(ctx); err != nil {
			fmt.Fprintln(log, "warning: peers' pods cannot reach this node's IP until they disconnect its cluster:", err)
		}
	}
	for report != "" && agent.IsRunning() {
		if !wait.Sleep(ctx, nodePollInterval) {
			return ctx.Err()
		}
	}
	if dataPath && f.Mode == options.ModeChained && ctx.Err() == nil { // With --stay, no time is left.
		if err := agent.DrainNode(ctx); ctx.Err() != nil {
			return ctx.Err()
		} else if err != nil {
			fmt.Fprintln(log, "warning: failed to drain some connections:", err)
		}
	}
	remains, err := cleanNode(f, ifOther, dataPath)
	if err == nil && dataPath && os.Getenv(install.EnvPurge) != "" {
		err = agent.RemoveKeys()
	}
	if err != nil || report == "" {
		return err
	}
	return os.WriteFile(report, []byte(remains), 0o644)
}

// announceTimeout keeps a broken agent from delaying its own removal.
const announceTimeout = 10 * time.Second

func announceUninstall(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()

	c := api.NewClient(api.DefaultSocket)
	defer c.Close()
	return c.AnnounceUninstall(ctx)
}

func cleanNode(f install.NodeFiles, ifOther, dataPath bool) (remains string, err error) {
	if ifOther && install.IsChained(f.ConfDir) {
		f.Mode = options.ModeChained
		ifOther = false
	}
	given := false
	if ifOther {
		if given, err = install.GiveBackNode(f); err != nil {
			return "", err
		}
		if !given && agent.HasRun() {
			if dataPath && !agent.IsRunning() {
				err = errors.Join(agent.RemoveSVIDs(), agent.StopPublicServers())
			}
			return "there is no other CNI plugin, so Causeway's plugin and datapath stay for the running pods: " +
				"install another one, and run clustermesh uninstall again", err
		}
	}
	if !given {
		err = install.UndoNode(f)
	}
	if err != nil || !dataPath {
		return "", err
	}
	if err := agent.LeaveNode(); err != nil {
		return "", err
	}
	if kept, err := install.RemovePlugin(f, os.Getenv(install.EnvRuntime)); !kept || err != nil {
		return "", err
	}
	return exitmarks.Cleaned + ", except for " + filepath.Join(f.BinDir, cni.Name) +
		", which the container runtime may call when it deletes older pods", nil
}
