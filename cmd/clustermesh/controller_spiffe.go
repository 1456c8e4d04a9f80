//go:build linux && !client

package main

import (
	"github.com/spf13/pflag"

	"causeway/controller"
	"causeway/internal/trust/svid"
)

func addSPIFFEControllerFlags(flags *pflag.FlagSet, s *controller.SPIFFE) {
	flags.StringVar(&s.Granularity, "svid-granularity", "", granularityUsage)
	flags.StringVar(&s.DNSDomain, "svid-dns-domain", "", dnsDomainUsage)
	flags.Uint16Var(&s.EndpointPort, "bundle-endpoint-port", 0, endpointPortUsage)
	flags.StringVar(&s.EndpointSecret, "bundle-endpoint-secret", "", endpointSecretUsage)
}

func checkSPIFFEControllerFlags(cfg controller.Config) error {
	switch s := cfg.SPIFFE; {
	case s != (controller.SPIFFE{}) && cfg.WorkloadIdentity.TrustDomain == "":
		return usageError("--svid-granularity, --svid-dns-domain and the bundle endpoint require --trust-domain")
	case s.EndpointSecret != "" && s.EndpointPort == 0:
		return usageError("--bundle-endpoint-secret requires --bundle-endpoint-port")
	}
	if err := svid.Granularity(cfg.SPIFFE.Granularity).Check(); err != nil {
		return usageError("--svid-granularity: %v", err)
	}
	return nil
}
