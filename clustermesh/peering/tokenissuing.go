package peering

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/connlimit"
)

// createToken creates a token for the cluster named only, or for any cluster if only is
// empty.
func (l *localCluster) createToken(
	ctx context.Context, store *tokens.Store, o tokens.Options, only string,
) (tokens.Token, error) {
	authority, err := l.keys.Authority(ctx)
	if err != nil {
		return tokens.Token{}, err
	}
	t := tokens.New()
	t.Mesh = l.Mesh
	t.Cluster = l.Self.Cluster
	t.Authority = authority.Fingerprint()

	if o.Via == "" {
		exposure := l.ownExposure(ctx)
		t.SetEndpoints(l.ownEndpoints(), exposure.PublicEndpoints, exposure.Transit)
		return store.Create(ctx, t, o, only)
	}

	if err := l.checkOwnHub(ctx, o.Via); err != nil {
		return tokens.Token{}, err
	}
	t.Hub = o.Via
	o.Isolated = true
	return store.Create(ctx, t, o, only)
}

// presentedToken is a joiner's valid token.
type presentedToken struct {
	tokens.Found
	// terms is set by authenticateJoiner.
	terms peerstore.Terms
}

// authenticateToken validates a client's token. Its error is suitable as the response.
func (v *server) authenticateToken(ctx context.Context, c *rpc.Credential, cluster string) (presentedToken, error) {
	source := connlimit.SourceOf(nodelink.RemoteAddr(ctx))
	found, invalid, err := v.tokens.Authenticate(ctx, source, c.GetId(), c.GetSecret(), cluster)
	switch {
	case errors.Is(err, tokens.ErrTooManyFailures):
		return presentedToken{}, rpc.Reject(codes.ResourceExhausted, rpc.Refusal_TOKEN, "%s", err)
	case err != nil:
		return presentedToken{}, v.localFailure(err)
	case invalid != "":
		return presentedToken{}, rpc.Reject(codes.PermissionDenied, rpc.Refusal_TOKEN, "%s", invalid)
	}
	return presentedToken{Found: found}, nil
}
