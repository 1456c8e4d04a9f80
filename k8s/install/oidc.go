package install

import (
	"cmp"
	"errors"

	"causeway/identity/spiffe/svid"
)

// JWT configures JWT-SVIDs, which are issued whenever workload identity is enabled.
type JWT struct {
	// Issuer is the URL in the iss claim. It also enables OIDC discovery.
	Issuer string `json:"issuer,omitempty"`
	// TTL is a token's lifetime. Empty means five minutes.
	TTL string `json:"ttl,omitempty"`
	// Port is where the controller serves OIDC discovery on its nodes. Default 7975.
	Port uint16 `json:"port,omitempty"`
}

func (j JWT) check(enabled bool) error {
	if !enabled && j != (JWT{}) {
		return errors.New("--jwt-issuer, --jwt-ttl and --oidc-port require --workload-identity")
	}
	_, err := svid.JWTSettings{TTL: j.TTL, Issuer: j.Issuer}.Parse(svid.JWTFlags)
	return err
}

// port returns the port in effect, or 0.
func (j JWT) port() int {
	if j.Issuer == "" {
		return 0
	}
	return int(cmp.Or(j.Port, svid.OIDCPort))
}
