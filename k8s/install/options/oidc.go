package options

import (
	"cmp"
	"fmt"

	"causeway/identity/spiffe/svid"
	"causeway/internal/helmvalues"
)

// JWT configures JWT-SVIDs, which are issued whenever workload identity is enabled.
type JWT struct {
	// --jwt-issuer: `URL` in the iss claim of JWT-SVIDs, at which you publish OIDC discovery
	Issuer string `json:"issuer,omitempty"`

	// --jwt-ttl: JWT-SVID lifetime, a `DURATION` from 10s to 1h (default 5m)
	// +schema: duration
	TTL string `json:"ttl,omitempty"`

	// --oidc-port: TCP `PORT` of OIDC discovery, with --jwt-issuer (default ${ports.OIDC})
	// +doc: TCP port of OIDC discovery, with workloadIdentity.jwt.issuer (default ${ports.OIDC})
	Port uint16 `json:"port,omitempty"`
}

func (j JWT) check(enabled bool) error {
	if !enabled && j != (JWT{}) {
		return fmt.Errorf("%s, %s and %s require %s",
			helmvalues.Name("jwt-issuer"), helmvalues.Name("jwt-ttl"), helmvalues.Name("oidc-port"),
			helmvalues.Setting("workload-identity", true))
	}

	names := svid.JWTSettings{TTL: helmvalues.Name("jwt-ttl").String(), Issuer: helmvalues.Name("jwt-issuer").String()}
	_, err := svid.JWTSettings{TTL: j.TTL, Issuer: j.Issuer}.Parse(names)
	return err
}

// port returns the port in effect, or 0.
func (j JWT) port() int {
	if j.Issuer == "" {
		return 0
	}
	return int(cmp.Or(j.Port, svid.OIDCPort))
}
