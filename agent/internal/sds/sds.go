// Package sds serves a workload's X.509 SVID and trust bundles to Envoy, through
// the state-of-the-world Secret Discovery Service.
//
// It uses SPIRE's resource names, which include Istio's (secrets.go). It holds no
// keys and identifies nobody: a [Source] returns those of the caller.
package sds

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strconv"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	secretv3 "github.com/envoyproxy/go-control-plane/envoy/service/secret/v3"
	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	secretType = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"
	maxNames   = 64
	// A stream's requests are paced, because each may cause a response.
	requestsPerSecond, requestBurst = 10, 100
)

// Update is a caller's current identity.
type Update struct {
	// Caller names it in the log.
	Caller string
	// X509 is nil until its first SVID has been issued.
	X509 *workload.X509SVIDResponse
	// The Source is asked again when Changed is closed, or after Valid.
	Changed <-chan struct{}
	Valid   time.Duration
}

// Source returns the identity of an RPC's caller. Its errors are gRPC statuses.
type Source func(ctx context.Context) (Update, error)

// Register adds SDS to a server.
func Register(server grpc.ServiceRegistrar, source Source, log *slog.Logger) {
	secretv3.RegisterSecretDiscoveryServiceServer(server,
		&service{source: source, log: log, warnings: rate.Sometimes{First: 10, Interval: 10 * time.Second}})
}

type service struct {
	secretv3.UnimplementedSecretDiscoveryServiceServer
	source   Source
	log      *slog.Logger
	warnings rate.Sometimes
}

// subscription is the state of one stream.
type subscription struct {
	started bool
	// names is sorted. If wildcard is set, the client has never named a resource.
	names    []string
	wildcard bool
	// plain is set for a client that does not get the SPIFFE validator by default.
	plain bool
	// version and nonce are those of the last response. version is cleared when a
	// response is due even if its content is unchanged.
	version, nonce string
	responses      int
}

// accept applies a request. An ACK or NACK alone causes no response, so rejected
// secrets are not sent again until they change.
func (sub *subscription) accept(r *discoveryv3.DiscoveryRequest) error {
	switch {
	case r.TypeUrl != "" && r.TypeUrl != secretType:
		return status.Errorf(codes.InvalidArgument, "type_url %.200q: only %s is served", r.TypeUrl, secretType)
	case len(r.ResourceNames) > maxNames:
		return status.Errorf(codes.InvalidArgument, "%d resource names; the limit is %d", len(r.ResourceNames), maxNames)
	case sub.nonce != "" && r.ResponseNonce != sub.nonce:
		return nil // It is stale: the client will repeat its names when it has the last response.
	}
	names := slices.Compact(slices.Sorted(slices.Values(r.ResourceNames)))
	if !sub.started { // Only the first request must have the node.
		sub.started, sub.wildcard, sub.plain = true, true, !wantsValidator(r.Node)
	}
	if !slices.Equal(names, sub.names) {
		sub.names = names
		sub.wildcard = false
		sub.version = ""
	}
	return nil
}

// next returns the response that is due, or nil.
func (sub *subscription) next(x *workload.X509SVIDResponse) (*discoveryv3.DiscoveryResponse, error) {
	if len(x.GetSvids()) == 0 || (len(sub.names) == 0 && !sub.wildcard) {
		return nil, nil
	}
	response, err := respond(x, sub.names, sub.plain)
	if err != nil || response.VersionInfo == sub.version {
		return nil, err
	}
	sub.responses++
	sub.version = response.VersionInfo
	sub.nonce = strconv.Itoa(sub.responses)
	response.Nonce = sub.nonce
	return response, nil
}

func (s *service) StreamSecrets(stream secretv3.SecretDiscoveryService_StreamSecretsServer) error {
	ctx := stream.Context()
	requests := make(chan *discoveryv3.DiscoveryRequest)
	failed := make(chan error, 1)
	go func() { failed <- receive(stream, requests) }() // It ends with the stream.
	var sub subscription
	for {
		update, err := s.source(ctx)
		if err != nil {
			return err
		}
		response, err := sub.next(update.X509)
		if response != nil {
			err = stream.Send(response)
		}
		if err != nil {
			return err
		}
		select {
		case r := <-requests:
			if r.ErrorDetail != nil {
				s.warnings.Do(func() {
					s.log.Warn("an SDS client rejected its secrets", "pod", update.Caller,
						"error", fmt.Sprintf("%.300s", r.ErrorDetail.Message))
				})
			}
			if err := sub.accept(r); err != nil {
				return err
			}
		case err := <-failed:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		case <-update.Changed:
		case <-time.After(update.Valid):
		}
	}
}

func receive(stream secretv3.SecretDiscoveryService_StreamSecretsServer, to chan<- *discoveryv3.DiscoveryRequest) error {
	ctx := stream.Context()
	limiter := rate.NewLimiter(requestsPerSecond, requestBurst)
	for {
		r, err := stream.Recv()
		if err == nil {
			err = limiter.Wait(ctx)
		}
		if err != nil {
			return err
		}
		select {
		case to <- r:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *service) FetchSecrets(
	ctx context.Context, r *discoveryv3.DiscoveryRequest,
) (*discoveryv3.DiscoveryResponse, error) {
	var sub subscription
	if err := sub.accept(r); err != nil {
		return nil, err
	}
	for {
		update, err := s.source(ctx)
		if err != nil {
			return nil, err
		}
		if response, err := sub.next(update.X509); response != nil || err != nil {
			return response, err
		}
		select {
		case <-update.Changed:
		case <-time.After(update.Valid):
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}
