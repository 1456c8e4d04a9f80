package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"causeway/agent/api"
	"causeway/internal/atomicfile"
	"causeway/internal/trust/svid"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

const (
	jwtIssuerUsage = "`URL` in the iss claim of JWT-SVIDs, at which you publish OIDC discovery"
	jwtTTLUsage    = "JWT-SVID lifetime, a `DURATION` from 10s to 1h (default 5m)"
)

// addJWTFlags adds the flags of a command that signs SVIDs.
func addJWTFlags(flags *pflag.FlagSet, s *svid.JWTSettings) {
	flags.StringVar(&s.Issuer, "jwt-issuer", "", jwtIssuerUsage)
	flags.StringVar(&s.TTL, "jwt-ttl", "", jwtTTLUsage)
	flags.StringVar(&s.Listen, "oidc-listen", "", "serve OIDC discovery over HTTP on `[IP]:PORT`, with --jwt-issuer")
}

func parseJWTFlags(s svid.JWTSettings, trustDomain string) (svid.JWTConfig, error) {
	cfg, err := s.Parse(svid.JWTFlags)
	switch {
	case err != nil:
		return cfg, usageError("%v", err)
	case trustDomain == "" && s != svid.JWTSettings{}:
		return cfg, usageError("--jwt-issuer, --jwt-ttl and --oidc-listen require --trust-domain")
	}
	return cfg, nil
}

func newSVIDOIDCCommand(e *env) *cobra.Command {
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
			c, err := e.client(cmd)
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
		return errors.New("the agent has no current JWT keys: see clustermesh status; they need 0.4.0 or later")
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
		if _, err := fmt.Fprintf(out, "Publish %s at %s\n", file, printable(w.JWTIssuer+document.path)); err != nil {
			return err
		}
	}
	return nil
}
