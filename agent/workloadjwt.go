package agent

import (
	"context"
	"errors"

	"causeway/identity/spiffe/svid"
)

// jwtConfig returns the settings of this agent's own issuer, without a store.
func (c *Config) jwtConfig() (svid.JWTConfig, error) {
	w := c.WorkloadIdentity
	settings := svid.JWTSettings{TTL: w.JWTTTL, Issuer: w.JWTIssuer, Listen: w.OIDCListen}
	if settings != (svid.JWTSettings{}) && (c.Kubernetes.Enabled() || c.nodeCredentials()) {
		return svid.JWTConfig{}, errors.New("workloadIdentity: jwtTTL, jwtIssuer and oidcListen have no effect here: " +
			"give --jwt-ttl, --jwt-issuer and --oidc-listen to the controller or clustermesh kvstore, which signs SVIDs")
	}
	return settings.Parse(svid.JWTSettings{
		TTL: "workloadIdentity.jwtTTL", Issuer: "workloadIdentity.jwtIssuer", Listen: "workloadIdentity.oidcListen",
	})
}

func (s signByAddress) SignJWT(ctx context.Context, pod svid.Pod, audiences []string) (string, error) {
	pod, err := s.addressed(pod)
	if err != nil {
		return "", err
	}
	return s.Authority.SignJWT(ctx, pod, audiences)
}
