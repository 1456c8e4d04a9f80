package xds

import (
	"context"
	"crypto/tls"
	"maps"
	"net"
	"slices"
	"time"

	discovery "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	cache "github.com/envoyproxy/go-control-plane/pkg/cache/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"
	"github.com/envoyproxy/go-control-plane/pkg/server/delta/v3"
	"github.com/envoyproxy/go-control-plane/pkg/server/sotw/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"
)

// Limits on clients.
const (
	maxRequest = 1 << 20 // bytes of one request, which may list resources by name
	maxStreams = 16      // per connection; a client needs one
	// minPingInterval is the minimum interval between a client's keepalive pings.
	// Envoy's documentation suggests 30 s, and gRPC clients use at least 10 s.
	minPingInterval = 5 * time.Second
)

// Server pushes resource changes to xDS clients. Set must not be called
// concurrently.
type Server struct {
	caches map[resource.Type]*cache.LinearCache
	// delta holds the endpoints for delta xDS clients; see forCluster.
	delta   *cache.LinearCache
	mux     *cache.MuxCache
	current Set
}

// deltaEndpoints is the key of Server.delta among the caches.
const deltaEndpoints = "delta endpoints"

// NewServer returns a Server without resources.
func NewServer() *Server {
	s := &Server{
		caches: map[resource.Type]*cache.LinearCache{},
		delta:  cache.NewLinearCache(resource.EndpointType), current: Set{},
	}
	s.mux = &cache.MuxCache{
		Classify: func(r *cache.Request) string { return r.GetTypeUrl() },
		ClassifyDelta: func(r *cache.DeltaRequest) string {
			if r.GetTypeUrl() == resource.EndpointType {
				return deltaEndpoints
			}
			return r.GetTypeUrl()
		},
		Caches: map[string]cache.Cache{deltaEndpoints: s.delta},
	}
	for _, kind := range kinds {
		s.caches[kind] = cache.NewLinearCache(kind)
		s.mux.Caches[kind] = s.caches[kind]
	}

	s.mux.Caches[resource.EndpointType] = warmingCache{s.caches[resource.EndpointType]}
	return s
}

// Set replaces the published resources; unchanged ones are not resent. A
// resource is added before those that refer to it, and removed after them.
func (s *Server) Set(set Set) error {
	warming := map[string]types.Resource{}
	for _, kind := range kinds {
		changed := map[string]types.Resource{}
		for name, r := range set[kind] {
			if old, ok := s.current[kind][name]; !ok || !proto.Equal(old, r) {
				changed[name] = r
			}
		}

		if len(changed) > 0 {
			if err := s.caches[kind].UpdateResources(changed, nil); err != nil {
				return err
			}
		}

		switch kind {
		case resource.ClusterType:
			maps.Copy(warming, changed)
		case resource.EndpointType:
			maps.Copy(warming, changed)
			for name := range warming {
				warming[name] = forCluster(set[kind][name], set[resource.ClusterType][name])
			}
			if len(warming) > 0 {
				if err := s.delta.UpdateResources(warming, nil); err != nil {
					return err
				}
			}
		}
	}

	for _, kind := range slices.Backward(kinds) {
		var gone []string
		for name := range s.current[kind] {
			if _, ok := set[kind][name]; !ok {
				gone = append(gone, name)
			}
		}
		if len(gone) > 0 {
			if err := s.caches[kind].UpdateResources(nil, gone); err != nil {
				return err
			}
			if kind == resource.EndpointType {
				if err := s.delta.UpdateResources(nil, gone); err != nil {
					return err
				}
			}
		}
	}

	s.current = set
	return nil
}

// Serve serves xDS on listener until ctx is canceled.
func (s *Server) Serve(ctx context.Context, listener net.Listener, config *tls.Config) error {
	g := grpc.NewServer(grpc.Creds(credentials.NewTLS(config)), grpc.MaxRecvMsgSize(maxRequest),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: time.Minute, Timeout: 20 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: minPingInterval, PermitWithoutStream: true,
		}))
	discovery.RegisterAggregatedDiscoveryServiceServer(g, aggregatedServer{
		sotw: sotw.NewServer(ctx, s.mux, newWarming()), delta: delta.NewServer(ctx, s.mux, nil),
	})
	stop := context.AfterFunc(ctx, g.Stop)
	defer stop()
	err := g.Serve(listener)
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// aggregatedServer serves both variants of ADS. The library's combined server
// would add the packages of all other discovery services to the build.
type aggregatedServer struct {
	sotw  sotw.Server
	delta delta.Server
}

func (a aggregatedServer) StreamAggregatedResources(
	s discovery.AggregatedDiscoveryService_StreamAggregatedResourcesServer,
) error {
	return a.sotw.StreamHandler(s, resource.AnyType)
}

func (a aggregatedServer) DeltaAggregatedResources(
	s discovery.AggregatedDiscoveryService_DeltaAggregatedResourcesServer,
) error {
	return a.delta.DeltaStreamHandler(s, resource.AnyType)
}
