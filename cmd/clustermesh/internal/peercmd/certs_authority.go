package peercmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity/pki"
	"causeway/internal/atomicfile"

	"github.com/spf13/cobra"
)

func newCertsAuthorityCommand(e *cli.Env) *cobra.Command {
	dir := "."
	cluster := ""
	cmd := &cobra.Command{
		Use:   "authority",
		Short: "Generate the CA for a new cluster",
		Long: `Generate a cluster's certificate authority (CA) as ca.crt and ca.key. Existing files are
kept. Anyone with these files can impersonate the cluster.

"clustermesh install", the Helm chart and "clustermesh kvstore" generate a CA automatically.
Use this command to supply one in advance: for the causeway-authority Secret,
a --pki directory, or "clustermesh kvstore init".`,
		Example: "  clustermesh certs authority --cluster east --out east-pki",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			cert := filepath.Join(dir, pki.FileAuthority+".crt")
			key := filepath.Join(dir, pki.FileAuthority+".key")
			for _, name := range []string{cert, key} {
				if _, err := os.Lstat(name); !errors.Is(err, fs.ErrNotExist) {
					return fmt.Errorf("%s already exists: choose another directory with --out, or remove it if no cluster uses it", name)
				}
			}
			ca, err := pki.NewAuthority(cluster, e.Now())
			if err != nil {
				return err
			}
			if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
				return err
			}
			if err := pki.WriteFiles(cert, key, pki.Pair{Cert: ca.CertPEM(), Key: ca.KeyPEM()}); err != nil {
				return err
			}
			e.Printer().Printf("wrote ca.crt and ca.key for cluster %s to %s, valid until %s\n", cluster, dir, render.Timestamp(ca.Cert.NotAfter))
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "out", dir, "output `DIR`")
	cmd.Flags().StringVar(&cluster, "cluster", "", "cluster `NAME` (required)")
	cli.RequireFlags(cmd, "cluster")
	return cmd
}
