package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"causeway/agent/api"
	"causeway/internal/wait"
	"causeway/k8s/install"
	"causeway/k8s/remote"
)

const (
	granularityUsage    = "`LEVEL` at which pods share a SPIFFE ID: namespace, service-account (default) or pod"
	dnsDomainUsage      = "add the names of a pod's Services in this DNS `DOMAIN`, such as cluster.local, to its SVID"
	endpointPortUsage   = "serve the SPIFFE bundle endpoint on this TCP `PORT` of the controller"
	endpointSecretUsage = "`NAME` of a TLS Secret for the bundle endpoint, which selects the profile https_web"
)

func addSPIFFEInstallFlags(flags *pflag.FlagSet, w *install.WorkloadIdentity) {
	flags.StringVar(&w.TrustDomain, "trust-domain", "", "the cluster's SPIFFE trust `DOMAIN` (default CLUSTER.causeway)")
	flags.StringVar(&w.Granularity, "svid-granularity", "", granularityUsage)
	flags.StringVar(&w.DNSDomain, "svid-dns-domain", "", dnsDomainUsage)
	flags.Uint16Var(&w.BundleEndpointPort, "bundle-endpoint-port", 0, endpointPortUsage)
	flags.StringVar(&w.BundleEndpointSecret, "bundle-endpoint-secret", "", endpointSecretUsage)
}

func newSVIDBundleCommand(e *env) *cobra.Command {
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
				return usageError("--format %q: must be pem or spiffe", as)
			}
			c, err := e.client(cmd)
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
				_, err = fmt.Fprint(e.out, text)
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

func printFederatedDomains(p *printer, domains []api.FederatedDomain) {
	if len(domains) == 0 {
		return
	}
	t := newTable("FEDERATED DOMAIN", "SOURCE", "ROOTS", "REFRESHED", "ERROR")
	for _, d := range domains {
		source, refreshed := "static", ""
		if d.URL != "" {
			source, refreshed = d.URL, "never"
		}
		if !d.Refreshed.IsZero() {
			refreshed = minute(d.Refreshed)
		}
		t.add(d.TrustDomain, source, fmt.Sprint(len(d.Roots)), refreshed, printable(d.Error))
	}
	p.printf("\n")
	p.table(t)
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
		all = append(all, printable(d.TrustDomain)+" "+state)
	}
	return strings.Join(all, ", ")
}

// bundleWait covers an agent's delay in reading a new peer's bundle.
const bundleWait = 3 * time.Second

// warnOfTrustDomain reports that c's cluster rejects a new peer's bundle. The
// connection itself works, so errors are ignored.
func (cn connector) warnOfTrustDomain(ctx context.Context, c *api.Client, peer string) {
	ctx, cancel := context.WithTimeout(ctx, bundleWait)
	defer cancel()
	for ; ctx.Err() == nil; wait.Sleep(ctx, bundleWait/10) {
		w, err := c.WorkloadIdentity(ctx)
		if err != nil || slices.ContainsFunc(w.Bundles, func(b api.TrustBundle) bool { return b.Cluster == peer }) {
			return
		}
		for _, problem := range w.Problems {
			if strings.HasPrefix(problem, api.RejectedBundle(peer)) {
				fmt.Fprintf(cn.err, "warning: in trust domain %s, %s\n", printable(w.TrustDomain), printable(problem))
				return
			}
		}
	}
}

// warnOfTrustDomains is warnOfTrustDomain for both clusters of a Kubernetes connect.
// It asks agents, because a CA holder may be a controller.
func (cn connector) warnOfTrustDomains(ctx context.Context, k kubeConnect) {
	ctx, cancel := context.WithTimeout(ctx, 5*bundleWait)
	defer cancel()
	var clients [2]*api.Client
	var names [2]string
	for i, name := range []string{k.context, k.to} {
		c, err := reach(k.kubeconfig, name, remote.Place{Cluster: name, Namespace: k.namespace})
		if err != nil {
			return
		}
		defer c.Close()
		w, err := c.WorkloadIdentity(ctx)
		own := slices.IndexFunc(w.Bundles, func(b api.TrustBundle) bool { return b.TrustDomain == w.TrustDomain })
		if err != nil || own < 0 {
			return
		}
		clients[i], names[i] = c, w.Bundles[own].Cluster
	}
	cn.warnOfTrustDomain(ctx, clients[0], names[1])
	cn.warnOfTrustDomain(ctx, clients[1], names[0])
}
