package workloads

import (
	"context"
	"errors"
	"time"

	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"causeway/identity/spiffe/svid"
	"causeway/internal/wait"
)

// securityHeader shows that the caller is a SPIFFE client, and not a pod that
// was tricked into forwarding a request.
const securityHeader = "workload.spiffe.io"

// service implements the X.509 profile and the JWT profile (jwt.go). The WIT calls
// are Unimplemented.
type service struct {
	workload.UnimplementedSpiffeWorkloadAPIServer
	s *Server
}

func (w *service) FetchX509SVID(
	_ *workload.X509SVIDRequest, stream grpc.ServerStreamingServer[workload.X509SVIDResponse],
) error {
	return w.streamResponses(stream, w.s.certs.svidResponse)
}

func (w *service) FetchX509Bundles(
	_ *workload.X509BundlesRequest, stream grpc.ServerStreamingServer[workload.X509BundlesResponse],
) error {
	return w.streamResponses(stream, w.s.trust.bundlesResponse)
}

// A responder returns the current response, or nil if there is none yet, and how
// long it is valid. It is called with Server.mu held.
type responder func(*pod) (proto.Message, time.Duration, error)

// streamResponses sends the response whenever it changes.
func (w *service) streamResponses(stream grpc.ServerStream, respond responder) error {
	ctx := stream.Context()
	if err := checkSecurityHeader(ctx); err != nil {
		return err
	}
	p := callerOf(ctx)
	var sent proto.Message
	for ctx.Err() == nil && p.ctx.Err() == nil {
		w.s.mu.Lock()
		response, valid, err := respond(p)
		changed := w.s.mu.changed
		w.s.mu.Unlock()
		if err != nil {
			return err
		}
		if response != nil && !proto.Equal(response, sent) {
			if err := stream.SendMsg(response); err != nil {
				return err
			}
			sent = response
		}
		wait.SleepOrWake(ctx, valid, changed)
	}
	// Not Canceled, after which go-spiffe would not reconnect.
	return status.Errorf(codes.Unavailable, "the stream has ended: %v", errors.Join(context.Cause(ctx), p.ctx.Err()))
}

func (s *certIssuer) svidResponse(p *pod) (proto.Message, time.Duration, error) {
	s.startRenewing(p)
	c := p.credential
	switch {
	case c != nil && time.Now().Before(c.expires()):
	case errors.Is(p.failure, svid.ErrDenied):
		return nil, 0, status.Error(codes.PermissionDenied, p.failure.Error())
	case p.failure != nil:
		// The cause names Secrets and addresses that the pod must not see.
		return nil, 0, status.Error(codes.Unavailable,
			"no SVID can be issued now; see clustermesh status on this pod's node")
	default:
		return nil, time.Hour, nil
	}
	federated := s.trust.encodedBundles()
	own := federated["spiffe://"+s.trust.domain]
	delete(federated, "spiffe://"+s.trust.domain)
	return &workload.X509SVIDResponse{
		Svids:            []*workload.X509SVID{{SpiffeId: c.id, X509Svid: c.Chain, X509SvidKey: c.Key, Bundle: own}},
		FederatedBundles: federated,
	}, time.Until(c.expires()), nil
}

func (s *trustStore) bundlesResponse(*pod) (proto.Message, time.Duration, error) {
	if _, known := s.bundles[s.cfg.Cluster]; !known {
		return nil, 0, status.Error(codes.Unavailable,
			"the trust bundle is not known yet; see clustermesh status on this pod's node")
	}
	return &workload.X509BundlesResponse{Bundles: s.encodedBundles()}, time.Hour, nil
}

// encodedBundles returns the bundles by the trust domain's SPIFFE ID. The
// caller must hold mu.
func (s *trustStore) encodedBundles() map[string][]byte {
	all := map[string][]byte{}
	for _, b := range s.bundles {
		all["spiffe://"+b.Domain] = svid.Concat(b.Roots)
	}
	return all
}
