package installcmd

import (
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install"

	"github.com/spf13/pflag"
)

func addSPIFFEInstallFlags(flags *pflag.FlagSet, w *install.WorkloadIdentity) {
	flags.StringVar(&w.TrustDomain, "trust-domain", "", "the cluster's SPIFFE trust `DOMAIN` (default CLUSTER.causeway)")
	flags.StringVar(&w.Granularity, "svid-granularity", "", cli.GranularityUsage)
	flags.StringVar(&w.DNSDomain, "svid-dns-domain", "", cli.DNSDomainUsage)
	flags.Uint16Var(&w.BundleEndpointPort, "bundle-endpoint-port", 0, cli.EndpointPortUsage)
	flags.StringVar(&w.BundleEndpointSecret, "bundle-endpoint-secret", "", cli.EndpointSecretUsage)
}
