package nodeapi

import (
	"context"
	"crypto/x509"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// Credential is what a caller presents.
type Credential struct {
	// Cert is the verified client certificate, or nil.
	Cert *x509.Certificate
	// Token is the bearer token, or empty.
	Token string
	// Method is the full name of the gRPC method that it calls.
	Method string
}

// An Identifier returns the node that a credential belongs to. Its errors are like
// an [Authenticator]'s.
type Identifier func(ctx context.Context, presented Credential) (node string, err error)

// Presented returns the credential of a handler's caller.
func Presented(ctx context.Context) (c Credential) {
	c.Method, _ = grpc.Method(ctx)
	if values := metadata.ValueFromIncomingContext(ctx, authorizationHeader); len(values) == 1 && strings.HasPrefix(values[0], bearer) {
		c.Token = strings.TrimPrefix(values[0], bearer)
	}
	if from, ok := peer.FromContext(ctx); ok {
		if info, ok := from.AuthInfo.(credentials.TLSInfo); ok && len(info.State.VerifiedChains) > 0 {
			c.Cert = info.State.VerifiedChains[0][0]
		}
	}
	return c
}
