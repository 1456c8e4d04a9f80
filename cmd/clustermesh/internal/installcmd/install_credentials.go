package installcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install"
	"causeway/k8s/remote"
	"causeway/observe/api"
)

// awaitMigration returns once the shared credentials no longer work.
func (i *installFlags) awaitMigration(ctx context.Context, report func(install.Step)) error {
	const object = "per-node credentials"
	for output := ""; ; {
		progress := i.migrationProgress(ctx)
		switch {
		case progress == "":
			report(install.Step{Object: object, Did: install.Ready, Text: "nodes have no shared etcd user and no CA key"})
			return nil
		case progress != output && ctx.Err() == nil:
			output = progress
			report(install.Step{Object: object, Did: install.Waiting, Text: progress})
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return ctx.Err()
			}
			return fmt.Errorf("%s: not ready in time (%s): the migration continues; see clustermesh node credentials, and remove dead nodes with clustermesh node forget", object, output)
		}
	}
}

// migrationProgress is empty if the migration has ended.
func (i *installFlags) migrationProgress(ctx context.Context) string {
	k := i.kube
	c, err := cli.RemoteClient(k.Kubeconfig, k.Context, remote.Place{Cluster: cli.ContextArg(k.Context), Namespace: k.Namespace, CAHolder: true})
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	all, err := c.Credentials(ctx)
	switch {
	case err != nil:
		return err.Error()
	case all.Mode == api.CredentialsPerNode:
		return ""
	}
	var waiting []string
	for _, n := range all.Nodes {
		if n.State == api.CredentialShared {
			waiting = append(waiting, n.Node)
		}
	}
	return fmt.Sprintf("%d of %d nodes still share a certificate: %s", len(waiting), len(all.Nodes), strings.Join(waiting[:min(len(waiting), 5)], ", "))
}
