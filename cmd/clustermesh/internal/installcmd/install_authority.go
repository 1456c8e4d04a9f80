package installcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/records"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity/pki"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/remote"
	"causeway/observe/api"
)

// checkNoPeers rejects a new CA while peers are connected, because it would
// invalidate their certificates.
func (i *installFlags) checkNoPeers(ctx context.Context) error {
	if i.dry {
		return cli.UsageError("--new-authority cannot be combined with --dry-run")
	}
	c, err := i.kube.Agent()
	if err != nil {
		return err
	}
	defer c.Close()
	peers, err := c.Peers(ctx)
	if err != nil {
		return fmt.Errorf("list the connected clusters: %w", err)
	}
	var steps []string
	for _, p := range peers {
		command := records.DisconnectCommand(render.Printable(p.Name), p.Declared)
		steps = append(steps, fmt.Sprintf("%s --context %s", command, cli.ContextArg(i.kube.Context)))
	}
	if len(steps) > 0 {
		return errors.New("other clusters are connected with certificates from the old CA. Disconnect them first, and reconnect them afterwards:\n" + strings.Join(steps, "\n  "))
	}
	return nil
}

// replaceReleaseCA is --new-authority for a Helm release. Helm does not
// track the CA, so this causes no drift.
func (ins installer) replaceReleaseCA(cmd *cobra.Command, i *installFlags, c *install.Cluster) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Name != "new-authority" && !slices.Contains(runFlags, f.Name) {
			err = cli.UsageError("Helm manages this installation, so --new-authority cannot be combined with --%s", f.Name)
		}
	})
	if err != nil {
		return err
	}
	o, err := c.Stored(cmd.Context(), i.kube.Namespace)
	if err != nil {
		return err
	}
	if err := i.checkNoPeers(cmd.Context()); err != nil {
		return err
	}
	report := ins.reportSteps(i.f, false)
	if err := i.replaceCA(cmd.Context(), c, *o, report); err != nil || !i.wait {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), i.timeout)
	defer cancel()
	return c.Wait(ctx, *o, report)
}

// replaceCA creates a new CA. An agent writes it to etcd first, because etcd's
// members validate their files against the stored CA.
func (i *installFlags) replaceCA(ctx context.Context, c *install.Cluster, o options.Options, report func(progress.Step)) error {
	a, err := pki.NewAuthority(o.ClusterName, time.Now())
	if err != nil {
		return err
	}
	if o.NodeCredentials { // etcd does not hold the CA.
		return c.ReplaceAuthority(ctx, o, a, report)
	}
	agent, err := cli.RemoteClient(i.kube.Kubeconfig, i.kube.Context, remote.Place{Cluster: cli.ContextArg(i.kube.Context), Namespace: i.kube.Namespace, CAHolder: true})
	if err != nil {
		return err
	}
	defer agent.Close()
	entry := api.BackupEntry{Key: castore.Key, Value: castore.Encode(a)}
	if _, err := agent.Restore(ctx, &api.Backup{Version: api.BackupVersion, Cluster: o.ClusterName, Entries: []api.BackupEntry{entry}}, true); err != nil {
		return fmt.Errorf("write the new CA to etcd: %w", err)
	}
	return c.ReplaceAuthority(ctx, o, a, report)
}
