package daemoncmd

import (
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/spiffe/svid"
	"causeway/internal/installopt"

	"github.com/spf13/pflag"
)

// addJWTFlags adds the flags of a command that signs SVIDs.
func addJWTFlags(flags *pflag.FlagSet, s *svid.JWTSettings) {
	flags.StringVar(&s.Issuer, "jwt-issuer", "", installopt.ByFlag("jwt-issuer").Usage)
	flags.StringVar(&s.TTL, "jwt-ttl", "", installopt.ByFlag("jwt-ttl").Usage)
	flags.StringVar(&s.Listen, "oidc-listen", "", "serve OIDC discovery over HTTP on `[IP]:PORT`, with --jwt-issuer")
}

func parseJWTFlags(s svid.JWTSettings, trustDomain string) (svid.JWTConfig, error) {
	cfg, err := s.Parse(svid.JWTFlags)
	switch {
	case err != nil:
		return cfg, cli.UsageError("%v", err)
	case trustDomain == "" && s != svid.JWTSettings{}:
		return cfg, cli.UsageError("--jwt-issuer, --jwt-ttl and --oidc-listen require --trust-domain")
	}
	return cfg, nil
}
