package inspectcmd

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity/spiffe/svid"
	"causeway/internal/atomicfile"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func newSVIDOIDCCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "oidc DIRECTORY",
		Short: "Write the OIDC discovery document and JWKS for static hosting",
		Long: `Write .well-known/openid-configuration and keys into a directory, which you then publish
at the cluster's JWT issuer URL. The files hold only public keys.

They include the next signing key, so they stay valid for 30 days. Publish them again more
often than that.`,
		Example: "  clustermesh svid oidc ./public --context east",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			w, err := c.WorkloadIdentity(cmd.Context())
			if err != nil {
				return err
			}
			return writeOIDCDocuments(cmd.OutOrStdout(), args[0], w)
		},
	}
}

func writeOIDCDocuments(out io.Writer, dir string, w api.WorkloadIdentity) error {
	switch {
	case w.JWKS == "":
		return errors.New("the agent has no current JWT keys: see clustermesh status")
	case w.JWTIssuer == "":
		return errors.New("the cluster's JWT-SVIDs have no issuer URL: set one with --jwt-issuer, " +
			"or with workloadIdentity.jwtIssuer where agents sign SVIDs")
	}
	for _, document := range []struct {
		path string
		data []byte
	}{{svid.JWKSPath, []byte(w.JWKS)}, {svid.DiscoveryPath, svid.DiscoveryDocument(w.JWTIssuer)}} {
		file := filepath.Join(dir, filepath.FromSlash(document.path))
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		if err := atomicfile.Write(file, document.data, 0o644); err != nil {
			return err
		}
		if _, err := fmt.Fprintf(out, "Publish %s at %s\n", file, render.Printable(w.JWTIssuer+document.path)); err != nil {
			return err
		}
	}
	return nil
}
