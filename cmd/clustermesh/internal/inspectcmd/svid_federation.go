package inspectcmd

import (
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func newSVIDBundleCommand(e *cli.Env) *cobra.Command {
	var as, domain string
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Print a trust bundle as PEM or in SPIFFE's format",
		Long: `Print this cluster's trust bundle, or that of a peer or a federated trust domain. PEM has
the X.509 roots. SPIFFE's format also has the keys that verify JWT-SVIDs.`,
		Example: `  clustermesh svid bundle --context east
  clustermesh svid bundle --context east --format spiffe`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if as != "pem" && as != "spiffe" {
				return cli.UsageError("--format %q: must be pem or spiffe", as)
			}
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			all, err := c.TrustBundles(cmd.Context())
			if err != nil {
				return err
			}
			text, err := bundleText(all, domain, as)
			if err == nil {
				_, err = fmt.Fprint(e.Out, text)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&as, "format", "pem", "`FORMAT` of the bundle: pem or spiffe")
	cmd.Flags().StringVar(&domain, "trust-domain", "", "print the bundle of this `DOMAIN` (default: this cluster's)")
	return cmd
}

func bundleText(all []api.BundleDocument, domain, as string) (string, error) {
	i := slices.IndexFunc(all, func(b api.BundleDocument) bool { return domain == "" || b.TrustDomain == domain })
	switch {
	case i < 0:
		return "", fmt.Errorf("the node has no bundle for trust domain %q: see clustermesh svid list", domain)
	case as == "pem":
		return all[i].PEM, nil
	case len(all[i].SPIFFE) == 0:
		return "", fmt.Errorf("the bundle of %s has a key that SPIFFE's format lacks: use --format pem",
			all[i].TrustDomain)
	}
	return string(all[i].SPIFFE) + "\n", nil
}

func printFederatedDomains(p *render.Printer, domains []api.FederatedDomain) {
	if len(domains) == 0 {
		return
	}
	t := render.NewTable("FEDERATED DOMAIN", "SOURCE", "ROOTS", "REFRESHED", "ERROR")
	for _, d := range domains {
		source := "static"
		refreshed := ""
		if d.URL != "" {
			source = d.URL
			refreshed = "never"
		}
		if !d.Refreshed.IsZero() {
			refreshed = render.Timestamp(d.Refreshed)
		}
		t.Add(d.TrustDomain, source, fmt.Sprint(len(d.Roots)), refreshed, render.Printable(d.Error))
	}
	p.Printf("\n")
	p.Table(t)
}

func federatedText(domains []api.FederatedDomain) string {
	var all []string
	for _, d := range domains {
		state := "ok"
		if d.Error != "" {
			state = "failing"
		} else if d.URL != "" && d.Refreshed.IsZero() {
			state = "pending"
		}
		all = append(all, render.Printable(d.TrustDomain)+" "+state)
	}
	return strings.Join(all, ", ")
}
