package installcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install/progress"
	"causeway/k8s/remote"
	"causeway/observe/api"
)

// awaitMigration returns once the shared credentials no longer work.
func (i *installFlags) awaitMigration(ctx context.Context, report func(progress.Step)) error {
	const object = "per-node credentials"
	for output := ""; ; {
		remaining := i.migrationProgress(ctx)
		switch {
		case remaining == "":
			report(progress.Step{Object: object, Did: progress.Ready, Text: "nodes have no shared etcd user and no CA key"})
			return nil
		case remaining != output && ctx.Err() == nil:
			output = remaining
			report(progress.Step{Object: object, Did: progress.Waiting, Text: remaining})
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
