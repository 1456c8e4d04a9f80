package xds

import (
	"context"
	"fmt"
	"sync"

	"github.com/cespare/xxhash/v2"
	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpoint "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discovery "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	cache "github.com/envoyproxy/go-control-plane/pkg/cache/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
)

// warming detects when a client re-requests endpoints. Envoy does so for every
// changed cluster, with the version that it already has, even if the endpoints
// are unchanged. Without a response, it activates the cluster with no endpoints
// after 15 s.
//
// Such a request looks like an ACK, but each response is acknowledged only once.
type warming struct {
	mu      sync.Mutex
	streams map[int64]*exchange
}

// exchange is the state of a stream's endpoint requests.
type exchange struct {
	sent, acknowledged string // response nonces
	pending            bool   // a repeated request awaits its response
}

func newWarming() *warming { return &warming{streams: map[int64]*exchange{}} }

func (*warming) OnStreamOpen(context.Context, int64, string) error { return nil }

func (w *warming) OnStreamClosed(_ context.Context, id int64, _ *core.Node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.streams, id)
}

// OnStreamRequest clears the version of a repeated request, to force a response.
func (w *warming) OnStreamRequest(
	_ context.Context, id int64, r *discovery.DiscoveryRequest,
) error {
	if r.GetTypeUrl() != resource.EndpointType {
		return nil
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	e := w.streams[id]
	if e == nil {
		return nil // This is the first request.
	}

	if e.acknowledged == e.sent || r.GetResponseNonce() != e.sent {
		e.pending = true
	}

	if r.GetResponseNonce() != e.sent {
		return nil // A stale request is ignored. The ACK of the response that it crossed follows.
	}

	e.acknowledged = e.sent
	if e.pending {
		e.pending = false
		r.VersionInfo = ""
	}
	return nil
}

func (w *warming) OnStreamResponse(
	_ context.Context, id int64, _ *discovery.DiscoveryRequest, r *discovery.DiscoveryResponse,
) {
	if r.GetTypeUrl() != resource.EndpointType {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.streams[id] == nil {
		w.streams[id] = &exchange{}
	}
	w.streams[id].sent = r.GetNonce()
}

// warmingCache sends all requested resources if a request has no version.
type warmingCache struct{ *cache.LinearCache }

func (c warmingCache) CreateWatch(
	r *cache.Request, s cache.Subscription, to chan cache.Response,
) (func(), error) {
	if r.GetVersionInfo() == "" {
		s = resendSubscription{s}
	}
	return c.LinearCache.CreateWatch(r, s, to)
}

// resendSubscription is a subscription that reports no resources as sent.
type resendSubscription struct{ cache.Subscription }

func (resendSubscription) ReturnedResources() map[string]string { return map[string]string{} }

// forCluster tags endpoints with a hash of their cluster. With delta xDS, Envoy
// waits for a changed cluster's endpoints without requesting them, and the
// server sends only resources that differ.
func forCluster(endpoints, owner types.Resource) types.Resource {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(owner)
	if err != nil {
		panic(fmt.Sprintf("xds: %T does not marshal: %v", owner, err))
	}
	mark := &structpb.Struct{
		Fields: map[string]*structpb.Value{"cluster": structpb.NewStringValue(fmt.Sprintf("%x", xxhash.Sum64(raw)))},
	}
	out := proto.CloneOf(endpoints.(*endpoint.ClusterLoadAssignment))
	for _, l := range out.GetEndpoints() {
		l.Metadata = &core.Metadata{FilterMetadata: map[string]*structpb.Struct{"causeway": mark}}
	}
	return out
}
