package peercmd

import (
	"context"
	"fmt"
	"path/filepath"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity/pki"
	"causeway/internal/atomicfile"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// signers are the values of "certs issue --for".
var signers = map[string]func(*api.Client, context.Context, api.XDSCertificateRequest) (*api.XDSCertificate, error){
	"xds":    (*api.Client).XDSCertificate,
	"hubble": (*api.Client).HubbleCertificate,
}

func newCertsIssueCommand(e *cli.Env) *cobra.Command {
	dir := "."
	purpose := "xds"
	cmd := &cobra.Command{
		Use:   "issue",
		Short: "Issue a certificate for an xDS or Hubble client",
		Long: `Generate a key and a certificate, signed by the cluster's CA, that grants access to one
API only: xDS (see docs/use/envoy.md#xds) or Hubble's (see docs/use/flows.md#hubble-api). Writes
client.key, client.crt and ca.crt. The key never leaves this machine. Run the command again
before the certificate expires.`,
		Example: "  clustermesh certs issue --out /etc/shop/xds\n  clustermesh certs issue --for hubble --out hubble-certs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			sign, known := signers[purpose]
			if !known {
				return cli.UsageError("--for %q: want xds or hubble", purpose)
			}
			request, key, err := pki.NewRequest()
			if err != nil {
				return err
			}
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			signed, err := sign(c, cmd.Context(), api.XDSCertificateRequest{Request: string(request)})
			if err != nil {
				return err
			}
			cert, err := pki.ParseCert([]byte(signed.Cert))
			if err != nil {
				return err
			}
			if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
				return err
			}
			if err := pki.WriteFiles(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key"), pki.Pair{Cert: []byte(signed.Cert), Key: key}); err != nil {
				return err
			}
			if err := atomicfile.Write(filepath.Join(dir, "ca.crt"), []byte(signed.CA), 0o644); err != nil {
				return fmt.Errorf("write the CA certificate: %w", err)
			}
			e.Printer().Printf("wrote client.crt, client.key and ca.crt to %s, valid until %s\n", dir, render.Timestamp(cert.NotAfter))
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "out", dir, "output `DIR`")
	cmd.Flags().StringVar(&purpose, "for", purpose, "the `API` that accepts the certificate: xds or hubble")
	return cmd
}
