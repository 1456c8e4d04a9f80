package svid

import (
	"context"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/identity/nodeapi"
)

func (s *service) SignJWT(ctx context.Context, r *SignJWTRequest) (*SignJWTResponse, error) {
	node := nodeapi.Node(ctx)
	account, err := s.accounts.ServiceAccountOf(ctx, node, r.Namespace, r.Name, r.Uid)
	var token string
	if err == nil {
		pod := Pod{Namespace: r.Namespace, Name: r.Name, UID: r.Uid, ServiceAccount: account}
		token, err = s.issuer.SignJWT(ctx, pod, r.Audiences)
	}
	switch {
	case errors.Is(err, nodeapi.ErrDenied), errors.Is(err, ErrDenied):
		s.issuer.cfg.Log.Warn("denied a JWT-SVID", "node", node, "reason", fmt.Sprintf("%.400s", err))
		return nil, status.Error(codes.PermissionDenied, err.Error())
	case errors.Is(err, ErrNoJWT):
		return nil, status.Error(codes.Unimplemented, err.Error())
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	s.issuer.cfg.Log.Debug("issued a JWT-SVID", "node", node, "pod", r.Namespace+"/"+r.Name, "audiences", r.Audiences)
	return &SignJWTResponse{Token: token}, nil
}

func (r remote) SignJWT(ctx context.Context, pod Pod, audiences []string) (string, error) {
	response, err := r.client.SignJWT(ctx,
		&SignJWTRequest{Namespace: pod.Namespace, Name: pod.Name, Uid: pod.UID, Audiences: audiences})
	switch {
	case status.Code(err) == codes.Unimplemented:
		return "", ErrNoJWT
	case err != nil:
		return "", fromStatus(err)
	}
	return response.Token, nil
}

func encodeJWTTrust(t Trust) *JWTTrust {
	out := &JWTTrust{Issuer: t.JWTIssuer, Problem: t.JWTProblem, Keys: map[string][]byte{}}
	for id, key := range t.Bundle.JWTKeys {
		out.Keys[id], _ = x509.MarshalPKIXPublicKey(key) // They are RSA keys.
	}
	return out
}

// addTo adds x to t.
func (x *JWTTrust) addTo(t *Trust) (err error) {
	t.JWTIssuer, t.JWTProblem, t.Bundle.JWTKeys = x.GetIssuer(), x.GetProblem(), map[string]crypto.PublicKey{}
	for id, der := range x.GetKeys() {
		if t.Bundle.JWTKeys[id], err = x509.ParsePKIXPublicKey(der); err != nil {
			return fmt.Errorf("the controller's JWT key %.64q: %w", id, err)
		}
	}
	return nil
}
