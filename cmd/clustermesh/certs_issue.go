package main

import (
	"fmt"
	"path/filepath"

	"causeway/agent/api"
	"causeway/identity/pki"
	"causeway/internal/atomicfile"

	"github.com/spf13/cobra"
)

func newCertsIssueCommand(e *env) *cobra.Command {
	dir := "."
	cmd := &cobra.Command{
		Use:   "issue",
		Short: "Issue a certificate for an xDS client",
		Long: `Generate a key and a certificate, signed by the cluster's CA, that grants access to xDS
only (see docs/use/xds.md). Writes client.key, client.crt and ca.crt. The key never
leaves this machine. Run the command again before the certificate expires.`,
		Example: "  clustermesh certs issue --out /etc/shop/xds",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			request, key, err := pki.NewRequest()
			if err != nil {
				return err
			}
			c, err := e.client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			signed, err := c.XDSCertificate(cmd.Context(), api.XDSCertificateRequest{Request: string(request)})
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
			e.printer().printf("wrote client.crt, client.key and ca.crt to %s, valid until %s\n", dir, minute(cert.NotAfter))
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "out", dir, "output `DIR`")
	return cmd
}
