package workloads

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/jwtbundle"
	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"causeway/identity/spiffe/svid"
)

// A pod's validations use the agent's CPU, so they are limited.
const (
	validationsPerSecond, validationBurst = 500, 1000
	maxTokenBytes                         = 32 << 10
)

func (w *service) FetchJWTSVID(ctx context.Context, r *workload.JWTSVIDRequest) (*workload.JWTSVIDResponse, error) {
	if err := checkSecurityHeader(ctx); err != nil {
		return nil, err
	}
	if err := svid.CheckAudiences(r.Audience); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if _, err := spiffeid.FromString(r.SpiffeId); err != nil && r.SpiffeId != "" {
		return nil, status.Errorf(codes.InvalidArgument, "spiffe_id %.300q: %v", r.SpiffeId, err)
	}
	t, err := w.s.tokens.token(ctx, callerOf(ctx), r.Audience)
	switch {
	case errors.Is(err, svid.ErrDenied):
		return nil, status.Error(codes.PermissionDenied, err.Error())
	case errors.Is(err, svid.ErrNoJWT):
		return nil, status.Error(codes.Unimplemented, err.Error())
	case errors.Is(err, errTooManyTokens):
		return nil, status.Error(codes.ResourceExhausted, err.Error())
	case err != nil: // The cause names Secrets and addresses that the pod must not see.
		return nil, status.Error(codes.Unavailable,
			"no JWT-SVID can be issued now; see clustermesh status on this pod's node")
	case r.SpiffeId != "" && r.SpiffeId != t.id:
		return nil, status.Errorf(codes.PermissionDenied, "the caller is %s, not %.300s", t.id, r.SpiffeId)
	}
	return &workload.JWTSVIDResponse{Svids: []*workload.JWTSVID{{SpiffeId: t.id, Svid: t.text}}}, nil
}

func (w *service) FetchJWTBundles(
	_ *workload.JWTBundlesRequest, stream grpc.ServerStreamingServer[workload.JWTBundlesResponse],
) error {
	return w.streamResponses(stream, w.s.trust.jwtBundlesResponse)
}

func (w *service) ValidateJWTSVID(
	ctx context.Context, r *workload.ValidateJWTSVIDRequest,
) (*workload.ValidateJWTSVIDResponse, error) {
	if err := checkSecurityHeader(ctx); err != nil {
		return nil, err
	}
	if r.Audience == "" || r.Svid == "" || len(r.Svid) > maxTokenBytes {
		return nil, status.Errorf(codes.InvalidArgument,
			"the request needs an audience, and a JWT-SVID of at most %d bytes", maxTokenBytes)
	}
	if !w.s.tokens.tokensOf(callerOf(ctx)).validations.Allow() {
		return nil, status.Errorf(codes.ResourceExhausted,
			"more than %d validations per second: use FetchJWTBundles and validate locally", validationsPerSecond)
	}
	parsed, err := jwtsvid.ParseAndValidate(r.Svid, w.s.trust, []string{r.Audience})
	var claims *structpb.Struct
	if err == nil {
		claims, err = structpb.NewStruct(parsed.Claims)
	}
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "%.500s", err)
	}
	return &workload.ValidateJWTSVIDResponse{SpiffeId: parsed.ID.String(), Claims: claims}, nil
}

func checkSecurityHeader(ctx context.Context) error {
	if !slices.Equal(metadata.ValueFromIncomingContext(ctx, securityHeader), []string{"true"}) {
		return status.Error(codes.InvalidArgument, "the security header "+securityHeader+": true is missing")
	}
	return nil
}

// jwtBundlesResponse omits trust domains without JWT keys.
func (s *trustStore) jwtBundlesResponse(*pod) (proto.Message, time.Duration, error) {
	if len(s.bundles[s.cfg.Cluster].JWTKeys) == 0 {
		return nil, 0, status.Error(codes.Unavailable,
			"this cluster's JWT keys are not known yet; see clustermesh status on this pod's node")
	}
	all := map[string][]byte{}
	for _, b := range s.bundles {
		// A key that JOSE cannot express must not cost pods the other bundles.
		if data, err := json.Marshal(svid.KeySet(b.JWTKeys)); err == nil && len(b.JWTKeys) > 0 {
			all["spiffe://"+b.Domain] = data
		}
	}
	return &workload.JWTBundlesResponse{Bundles: all}, time.Hour, nil
}

// GetJWTBundleForTrustDomain implements [jwtbundle.Source]. It takes mu.
func (s *trustStore) GetJWTBundleForTrustDomain(domain spiffeid.TrustDomain) (*jwtbundle.Bundle, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.bundles {
		if b.Domain == domain.Name() {
			return jwtbundle.FromJWTAuthorities(domain, b.JWTKeys), nil
		}
	}
	return nil, errors.New("unknown trust domain")
}
