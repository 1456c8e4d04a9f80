package servicecmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/migrate"
	"causeway/k8s/precheck"
)

// installAndConnect skips what an earlier run, or Helm, has done.
func (m *meshMigration) installAndConnect(ctx context.Context, given []string) error {
	if err := m.each(ctx, (*meshCluster).readCilium); err != nil {
		return err
	}
	if err := m.each(ctx, (*meshCluster).checkInstall); err != nil && !m.force {
		return fmt.Errorf("%w\nNothing was changed. --force proceeds anyway", err)
	}
	for _, c := range m.clusters {
		if c.readStatus(ctx) == nil {
			continue
		}
		if err := c.execute(ctx, installArgs(c.cilium.Mesh, given)); err != nil {
			return err
		}
	}
	if err := m.each(ctx, (*meshCluster).open); err != nil {
		return err
	}
	for i, c := range m.clusters {
		for _, other := range m.clusters[i+1:] {
			if err := c.readStatus(ctx); err != nil {
				return err
			}
			if name := other.status.Cluster; slices.Contains(c.cilium.Mesh.Peers, name) && c.checkPeer(name) != nil {
				if err := c.execute(ctx, connectArgs(c.cilium.Mesh, other.cilium.Mesh, other.context)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// checkInstall rejects incomplete input, from which the wrong options or scope would follow.
func (c *meshCluster) checkInstall(context.Context) error {
	for _, f := range c.cilium.Alongside.Findings {
		// The command connects the clusters without Peerings.
		if f.Verdict != precheck.Works && !f.OnlyWithPeerings {
			c.m.e.Warnf("%s", render.Printable(c.context+": "+f.Subject+": "+f.Message))
		}
	}
	switch {
	case len(c.cilium.Errors) > 0:
		return fmt.Errorf("\"clustermesh migrate check\" fails:\n  %s", strings.Join(c.cilium.Errors, "\n  "))
	case len(c.cilium.Mesh.Peers) == 0:
		return errors.New("ClusterMesh has no peers, or you may not read its Secrets")
	}
	return nil
}

// installArgs omits the translated flags that the user has given, because lists would add up.
func installArgs(mesh migrate.Mesh, given []string) []string {
	name := func(flag string) string { return strings.SplitN(flag, "=", 2)[0] }
	flags := slices.DeleteFunc(slices.Clone(mesh.InstallFlags), func(flag string) bool {
		return name(flag) == "--standby" || slices.ContainsFunc(given, func(g string) bool { return name(g) == name(flag) })
	})
	return slices.Concat([]string{"install", "--standby"}, flags, given)
}

// connectArgs grants no more than ClusterMesh does, in which a peer's peers are not connected.
func connectArgs(from, to migrate.Mesh, context string) []string {
	scope := func(prefix string, namespaces []string) []string {
		if namespaces == nil {
			return nil
		}
		list := cmp.Or(strings.Join(namespaces, ","), "none")
		return []string{prefix + "export=" + list, prefix + "import=" + list}
	}
	return slices.Concat([]string{"connect", "--to", context, "--introduce=false"},
		scope("--", from.Namespaces), scope("--to-", to.Namespaces))
}

// execute shows only a command's warnings, unless it fails. Its hints do not apply to a migration.
func (c *meshCluster) execute(ctx context.Context, args []string) error {
	e := c.m.e
	console := c.m.e.Console
	fmt.Fprintf(e.Err, "%s: clustermesh %s\n", c.context, render.Printable(strings.Join(args, " ")))
	var out, stderr, warnings bytes.Buffer
	e.Out = &out
	e.Err = &stderr
	e.Warnings = &warnings
	e.Terminal = false
	e.TerminalErr = false
	err := c.m.execute(ctx, append(args, "--context", c.context, "--kubeconfig", c.kube().Kubeconfig, "--namespace", c.m.namespace))
	e.Console = console

	if err != nil {
		fmt.Fprint(e.Err, stderr.String()+out.String())
		return err
	}
	fmt.Fprint(e.Err, warnings.String())
	return nil
}
