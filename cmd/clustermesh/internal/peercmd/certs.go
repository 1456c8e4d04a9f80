package peercmd

import (
	"context"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

const certCodes = `
Exit codes:
  0  all certificates are valid
  1  a certificate has expired or is not yet valid, or the request failed
  2  usage error, or no agent found`

func NewCertsCommand(e *cli.Env) *cobra.Command {
	show := func(use string) *cobra.Command {
		return cli.Query[[]api.Cert]{
			Use:   use,
			Short: "Show certificates and their expiry",
			Long: `Show the cluster's CA certificate, this node's certificates, and the client certificates
issued by peers. All but the CA are renewed automatically when a third of their lifetime
remains (RENEWS). If a peer-issued certificate expires, reconnect with a new token from
that peer.
` + certCodes,
			Example: "  clustermesh certs\n  clustermesh certs -o json | jq -r '.[] | select(.state != \"valid\") | .name'",
			Get:     (*api.Client).Certs,
			Print:   printCerts,
			Verdict: certsVerdict,
		}.Command(e)
	}
	cmd := show("certs")
	sub := show("show")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return cli.UsageError("unknown command %q for %q", args[0], cmd.CommandPath())
		}
		return nil
	}
	sub.Short += " (default)"
	cmd.Example += "\n  clustermesh certs rotate"
	cmd.AddCommand(sub, newCertsRotateCommand(e), newCertsIssueCommand(e), newCertsAuthorityCommand(e))
	return cmd
}

func newCertsRotateCommand(e *cli.Env) *cobra.Command {
	var name string
	cmd := cli.Query[[]api.Cert]{
		Use:   "rotate [NAME]",
		Short: "Renew certificates now",
		Long: `Renew all renewable certificates, or only NAME, and print the result. Connections are
not interrupted.
` + certCodes,
		Example: `  clustermesh certs rotate
  clustermesh certs rotate agent
  clustermesh certs rotate peer west`,
		Get: func(c *api.Client, ctx context.Context) ([]api.Cert, error) {
			return c.RotateCerts(ctx, api.CertsRequest{Name: name})
		},
		Print:   printCerts,
		Verdict: certsVerdict,
	}.Command(e)
	cmd.Args = cobra.MaximumNArgs(2)
	cmd.ValidArgsFunction = e.CompleteCerts()
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name = strings.Join(args, " ") // "peer west" is a name, quoted or not
		return run(cmd, args)
	}
	return cmd
}

func printCerts(p *render.Printer, certs []api.Cert) {
	t := render.NewTable("NAME", "USER", "ISSUER", "VALID UNTIL", "LEFT", "RENEWS", "STATE")
	t.Optional("USER", "ISSUER", "VALID UNTIL", "RENEWS")
	for _, c := range certs {
		left := ""
		if c.NotAfter.After(p.Now) {
			left = render.Duration(c.NotAfter.Sub(p.Now))
		}
		renews := p.Until(c.Renews)
		if !c.Renews.IsZero() && !c.Renews.After(p.Now) {
			renews = "now"
		}
		state := c.State
		if c.Problem != "" {
			state += ": " + c.Problem
		}
		t.Add(c.Name, c.User, c.Issuer, render.Timestamp(c.NotAfter), left, renews, state)
	}
	p.Table(t)
}

// certsVerdict fails if any certificate is unusable.
func certsVerdict(certs []api.Cert) error {
	for _, c := range certs {
		if c.State == render.CertExpired || c.State == render.CertNotYet {
			return &cli.ExitError{Code: cli.ExitFailed}
		}
	}
	return nil
}
