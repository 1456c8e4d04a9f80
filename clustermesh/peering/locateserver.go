package peering

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/internal/validate"
)

// This file answers the queries of package locate.

// Locate returns this cluster's current endpoints on the caller's path.
func (v *server) Locate(ctx context.Context, req *rpc.LocateRequest) (*rpc.LocateResponse, error) {
	p, err := v.caller(ctx)
	if err != nil {
		return nil, err
	}
	if req.GetCluster() != "" {
		return v.locateOther(ctx, p.Peer, req.GetCluster()), nil
	}
	local, err := v.node.describe(ctx)
	if err != nil {
		return nil, v.localFailure(err)
	}
	own, err := local.ownAddresses(ctx)
	if err != nil {
		return nil, v.localFailure(err)
	}
	// Any node of the peer can make this call, so its addresses are only a hint.
	if p.Transit != nil && len(hostport.Except(req.GetTransit(), p.Transit.Addresses)) > 0 {
		relocate := func(ctx context.Context) error { return v.locator.Relocate(ctx, p.Name(), &rpc.LocateRequest{}, nil) }
		timeout := v.network.Timeout(p.Name(), joinTimeout, maintenanceTrips)
		if err := v.coalescer.Do(ctx, "moved "+p.Name(), timeout, relocate); err != nil {
			return nil, rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN,
				"it could not query the new transit addresses: %s", nodelink.Sanitize(err.Error()))
		}
	}
	v.followMove(ctx, p.Peer, req.GetEndpoints())
	own = own.On(p.Path)
	return &rpc.LocateResponse{
		StoreEndpoints: own.Store, Endpoints: own.Endpoints, StoreNames: own.StoreNames, Transit: own.Exposure.Transit,
	}, nil
}

// followMove looks for a direct peer at the endpoints that it announces, if none
// of them is known. A lone host changes all its addresses at once. Its certificate
// is verified there as anywhere else.
func (v *server) followMove(ctx context.Context, p records.Peer, announced []string) {
	if p.Path.Indirect() || p.Change != nil || hostport.CheckList(announced) != nil ||
		len(hostport.Except(announced, p.Endpoints)) < len(announced) {
		return
	}
	relocate := func(ctx context.Context) error {
		return v.locator.Relocate(ctx, p.Name(), &rpc.LocateRequest{}, announced)
	}
	// The caller needs its response even if this fails, and announces them again.
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	go func() { // The coalescer runs one per peer, with a timeout.
		defer cancel()
		_ = v.coalescer.Do(ctx, "moved "+p.Name(), v.network.Timeout(p.Name(), joinTimeout, maintenanceTrips), relocate)
	}()
	<-ctx.Done()
}

// locateOther returns another peer's transit addresses, if the caller may know of it.
func (v *server) locateOther(ctx context.Context, caller records.Peer, name string) *rpc.LocateResponse {
	if validate.Name("cluster", name) != nil {
		return &rpc.LocateResponse{}
	}
	other, found, _ := v.records.Get(ctx, name)
	if !found || other.Transit == nil || !records.MayIntroduce(caller, other.Peer) {
		return &rpc.LocateResponse{}
	}
	return &rpc.LocateResponse{Transit: other.Transit.Addresses}
}
