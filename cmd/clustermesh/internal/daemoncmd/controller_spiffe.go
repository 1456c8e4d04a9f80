//go:build linux && !client

package daemoncmd

import (
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/spiffe/svid"
	"causeway/internal/installopt"
	"causeway/k8s/controller"

	"github.com/spf13/pflag"
)

func addSPIFFEControllerFlags(flags *pflag.FlagSet, s *controller.SPIFFE) {
	flags.StringVar(&s.Granularity, "svid-granularity", "", installopt.ByFlag("svid-granularity").Usage)
	flags.StringVar(&s.DNSDomain, "svid-dns-domain", "", installopt.ByFlag("svid-dns-domain").Usage)
	flags.Uint16Var(&s.EndpointPort, "bundle-endpoint-port", 0, installopt.ByFlag("bundle-endpoint-port").Usage)
	flags.StringVar(&s.EndpointSecret, "bundle-endpoint-secret", "", installopt.ByFlag("bundle-endpoint-secret").Usage)
}

func checkSPIFFEControllerFlags(cfg controller.Config) error {
	switch s := cfg.SPIFFE; {
	case s != (controller.SPIFFE{}) && cfg.WorkloadIdentity.TrustDomain == "":
		return cli.UsageError("--svid-granularity, --svid-dns-domain and the bundle endpoint require --trust-domain")
	case s.EndpointSecret != "" && s.EndpointPort == 0:
		return cli.UsageError("--bundle-endpoint-secret requires --bundle-endpoint-port")
	}
	if err := svid.Granularity(cfg.SPIFFE.Granularity).Check(); err != nil {
		return cli.UsageError("--svid-granularity: %v", err)
	}
	return nil
}
