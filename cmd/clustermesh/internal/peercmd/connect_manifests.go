package peercmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"causeway/clustermesh/peering/records"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/atomicfile"
	"causeway/k8s/install"
)

// manifestFlags make connect print Peering resources instead of connecting.
type manifestFlags struct {
	dry bool
	dir string
	// path is --path, or empty for the default.
	path string
	// via is --via.
	via string
	// ends override the settings read from the clusters of --context and --to.
	ends [2]install.PeeringEnd
}

func (m *manifestFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&m.dry, "dry-run", false, "print a Peering and a Secret for each cluster, and change nothing")
	flags.StringVar(&m.dir, "output-dir", "", "with --dry-run, write CLUSTER/peering-PEER.yaml files in this `DIRECTORY`")
	flags.StringVar(&m.ends[0].Name, "cluster-name", "", "with --dry-run, the `NAME` of the cluster of --context (default: its installed name, or the context's)")
	flags.StringVar(&m.ends[1].Name, "to-cluster-name", "", "the same `NAME` for --to")
	flags.StringSliceVar(&m.ends[0].Endpoints, "endpoints", nil, "with --dry-run, `HOSTS` of the cluster of --context, which is then not contacted (default: three nodes' IPs)")
	flags.StringSliceVar(&m.ends[1].Endpoints, "to-endpoints", nil, "the same `HOSTS` for --to")
	flags.StringSliceVar(&m.ends[0].Transit, "transit-endpoints", nil, "with --dry-run, the transit `ADDRESSES` of the cluster of --context (default: its transit Service's)")
	flags.StringSliceVar(&m.ends[1].Transit, "to-transit-endpoints", nil, "the same `ADDRESSES` for --to")
}

// wanted also counts the flags that require --dry-run, so that they cannot be
// ignored by a real connect.
func (m *manifestFlags) wanted() bool {
	return m.dry || m.dir+m.ends[0].Name+m.ends[1].Name != "" || len(m.ends[0].Endpoints)+len(m.ends[1].Endpoints)+len(m.ends[0].Transit)+len(m.ends[1].Transit) > 0
}

func (cn connector) printPeerings(ctx context.Context, m manifestFlags, k kubeConnect, args []string, f render.Format) error {
	switch {
	case !m.dry:
		return cli.UsageError("--output-dir, --cluster-name, --endpoints, --transit-endpoints and their --to- forms require --dry-run")
	case len(args) > 0 || k.Context == "" || k.to == "" || k.Context == k.to:
		return cli.UsageError("--dry-run requires --context and --to, for two different clusters, and takes no token")
	case f == render.FormatJSON:
		return cli.UsageError("--dry-run only supports -o yaml")
	}
	for i, name := range []string{k.Context, k.to} {
		m.ends[i].Path = records.PathChoice(m.path)
		m.ends[i].Via = m.via
		flags := cli.KubeFlags{Kubeconfig: k.Kubeconfig, Context: name, Namespace: k.Namespace}
		if err := completeEnd(ctx, &m.ends[i], flags); err != nil {
			return err
		}
	}
	manifests, err := install.PeeringManifests(k.Namespace, m.ends)
	if err != nil {
		return cli.UsageError("%v: see --cluster-name and --endpoints, and their --to- forms", err)
	}
	if m.dir != "" {
		err = cn.writePeerings(m, manifests)
	} else {
		for i, end := range m.ends {
			_, failed := fmt.Fprintf(cn.Out, "---\n# For cluster %s: kubectl apply -l %s=%[1]s -f FILE\n%[3]s",
				end.Name, install.ClusterLabel, manifests[i])
			err = cmp.Or(err, failed)
		}
	}
	if err == nil {
		cn.Warnf("the Secrets let a cluster join the mesh; encrypt them before you commit them")
	}
	return err
}

// completeEnd reads the settings that the flags omit from the cluster.
func completeEnd(ctx context.Context, end *install.PeeringEnd, k cli.KubeFlags) error {
	var found install.PeeringEnd
	if len(end.Endpoints)+len(end.Transit) == 0 {
		c, err := k.Open()
		if err != nil {
			return err
		}
		if found, err = c.PeeringEnd(ctx, k.Namespace); err != nil {
			return err
		}
		if end.Via == "" {
			end.Endpoints = found.Endpoints
			end.Transit = found.Transit
		}
	}
	end.Name = cmp.Or(end.Name, found.Name, k.ClusterName())
	return nil
}

// writePeerings writes both files or neither. It replaces none, because the two
// must have the same secret.
func (cn connector) writePeerings(m manifestFlags, manifests [2][]byte) error {
	var paths [2]string
	for i, end := range m.ends {
		paths[i] = filepath.Join(m.dir, end.Name, "peering-"+m.ends[1-i].Name+".yaml")
		if _, err := os.Lstat(paths[i]); err == nil {
			return fmt.Errorf("%s exists: delete it to generate a new secret", paths[i])
		}
	}
	for i, path := range paths {
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), atomicfile.Write(path, manifests[i], 0o600)); err != nil {
			_ = os.Remove(paths[0])
			return err
		}
	}
	_, err := fmt.Fprintf(cn.Out, "wrote %s\nwrote %s\n", render.Printable(paths[0]), render.Printable(paths[1]))
	return err
}
