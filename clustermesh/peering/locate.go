package peering

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/internal/validate"
	"causeway/internal/wait/hedge"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// A cluster outlives its nodes: one node pool upgrade replaces every address
// that its peers recorded when they connected. Peers therefore query its
// current endpoints, at any of its nodes that they know.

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
		relocate := func(ctx context.Context) error { return v.locator.relocate(ctx, p.Name(), &rpc.LocateRequest{}, nil) }
		timeout := v.network.Timeout(p.Name(), joinTimeout, maintenanceTrips)
		if err := v.coalescer.Do(ctx, "moved "+p.Name(), timeout, relocate); err != nil {
			return nil, rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN, "it could not query the new transit addresses: %s",
				nodelink.Sanitize(err.Error()))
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
		return v.locator.relocate(ctx, p.Name(), &rpc.LocateRequest{}, announced)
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
	if !found || other.Transit == nil || !mayIntroduce(caller, other.Peer) {
		return &rpc.LocateResponse{}
	}
	return &rpc.LocateResponse{Transit: other.Transit.Addresses}
}

// locator updates the endpoints in peer records.
type locator struct {
	*Config
	records *peerstore.Store
	client  *peerclient.Client
	network *peernet.Network
}

// relocate announces this cluster's addresses in own, and tries hints first.
func (r *locator) relocate(ctx context.Context, name string, own *rpc.LocateRequest, hints []string) error {
	p, found, err := r.records.Get(ctx, name)
	if err != nil || !found || p.State != records.Connected {
		return err
	}
	target := p.Peer
	target.Endpoints = slices.Concat(hints, p.Endpoints)
	advertised, err := r.locate(ctx, target, own)
	if err != nil {
		if p.Transit != nil && rpc.CodeOf(err) == codes.OK { // no response at all
			err = errors.Join(err, r.locateThroughPeers(ctx, p.Peer))
		}
		return err
	}
	err = errors.Join(hostport.CheckStore(advertised.GetStoreEndpoints()), hostport.CheckList(advertised.GetEndpoints()),
		hostport.CheckOptional(advertised.GetTransit()))
	if names := len(advertised.GetStoreNames()); p.Path.Indirect() && (names == 0 || names > records.MaxStoreNames) {
		err = fmt.Errorf("it sent %d names for its etcd", names)
	}
	if err != nil {
		return fmt.Errorf("cluster %s advertises invalid endpoints: %w", name, err)
	}
	before := string(records.EncodePeer(p.Peer))
	if p.Path.Indirect() {
		p.StoreNames = withNew(p.StoreNames, advertised.GetStoreNames())
	}
	if p.Transit != nil {
		r.updateTransit(ctx, &p.Peer, advertised)
	} else if err := r.updateEndpoints(ctx, &p.Peer, advertised); err != nil {
		return err
	}
	if string(records.EncodePeer(p.Peer)) == before {
		return nil
	}
	if err := r.records.Swap(ctx, p); errors.Is(err, kvstore.ErrConflict) {
		return nil
	} else if err != nil {
		return err
	}
	r.Log.Info("a peer's endpoints changed",
		"peer", name, "store", p.StoreEndpoints, "api", p.Endpoints, "transit", advertised.GetTransit())
	return nil
}

// locateTimeout leaves a Relocate time for its probes, or for asking other peers.
const locateTimeout = 6 * time.Second

func (r *locator) locate(
	ctx context.Context, p records.Peer, req *rpc.LocateRequest,
) (advertised *rpc.LocateResponse, err error) {
	trips := rtt.Request
	if len(req.GetTransit()) > 0 {
		trips *= 2 // the peer calls back to confirm new addresses
	}
	ctx, cancel := r.network.WithTimeout(ctx, p.Name(), locateTimeout, trips)
	defer cancel()
	err = r.client.Call(ctx, p, func(l *rpc.Link) (err error) {
		advertised, err = l.Locate(ctx, req)
		return err
	})
	return advertised, err
}

// updateEndpoints updates a record whose endpoints are dialed from here.
func (r *locator) updateEndpoints(ctx context.Context, p *records.Peer, advertised *rpc.LocateResponse) error {
	pin, err := peerclient.PinOf(*p)
	if err != nil {
		return err
	}
	// Probe in parallel: four rounds, each with a dead node, would outlast ctx.
	var store []string
	prober := r.network.ProberOf(p.Name())
	var probes sync.WaitGroup
	probes.Go(func() {
		store = updatedEndpoints(p.StoreEndpoints, advertised.GetStoreEndpoints(), func(at string) bool {
			return prober.ProbeStore(ctx, preflight.Side{
				Info: p.Cluster, AuthorityPEM: []byte(p.Authority), Store: []string{at}, StoreNames: p.StoreNames,
			}, discardCheck) == nil
		})
	})
	api := updatedEndpoints(p.Endpoints, advertised.GetEndpoints(), func(at string) bool {
		conn, err := prober.Probe(at, pin.TLS(at, r.Now), discardCheck).Open(ctx)
		if err == nil {
			_ = conn.Close() // nothing was sent
		}
		return err == nil
	})
	probes.Wait()
	p.StoreEndpoints = store
	p.Endpoints = api
	return nil
}

func discardCheck(peercheck.Check) {}

// updateTransit updates a transit peer's record. Its etcd and API endpoints are only
// preferences for its own transit nodes, and need no probes.
func (r *locator) updateTransit(ctx context.Context, p *records.Peer, advertised *rpc.LocateResponse) {
	p.StoreEndpoints = withNew(p.StoreEndpoints, advertised.GetStoreEndpoints())
	if len(hostport.Except(p.Endpoints, advertised.GetEndpoints())) == len(p.Endpoints) { // each agent lists different nodes
		p.Endpoints = advertised.GetEndpoints()
	}
	// A new load balancer may not work yet, so keep old addresses while they
	// respond.
	stillUp := responsive(hostport.Except(p.Transit.Addresses, advertised.GetTransit()), func(at string) bool {
		return r.network.ProberOf(p.Name()).ProbeTransit(ctx, []string{at}, discardCheck) == nil
	})
	now := merged(advertised.GetTransit(), stillUp)
	if len(hostport.Except(now, p.Transit.Addresses))+len(hostport.Except(p.Transit.Addresses, now)) > 0 {
		p.Transit.Addresses = now
	}
}

// locateThroughPeers learns the transit addresses of an unreachable peer from the other
// peers. A wrong address costs only a failed handshake.
func (r *locator) locateThroughPeers(ctx context.Context, lost records.Peer) error {
	peers, err := r.records.List(ctx)
	if err != nil {
		return err
	}
	peers = slices.DeleteFunc(peers, func(p records.Peer) bool { return !mayIntroduce(p, lost) })
	advertised, ok := hedge.First(ctx, peers, func(ctx context.Context, p records.Peer) ([]string, bool) {
		advertised, _ := r.locate(ctx, p, &rpc.LocateRequest{Cluster: lost.Name()})
		fresh := hostport.Except(advertised.GetTransit(), lost.Transit.Addresses)
		return fresh[:min(len(fresh), 2)], hostport.CheckList(fresh) == nil
	}, nil)
	if !ok {
		return nil
	}
	return r.addTransit(ctx, lost, advertised[len(advertised)-1], false)
}

// addTransit adds addresses to a transit peer's record. If there is no room, they
// replace the last ones only if they are preferred.
func (r *locator) addTransit(ctx context.Context, p records.Peer, addresses []string, preferred bool) error {
	r.Log.Info("adding transit addresses of a peer", "peer", p.Name(), "transit", addresses)
	return r.records.Update(ctx, p, func(p *records.Peer) {
		switch t := p.Transit; {
		case t != nil && preferred:
			t.Addresses = merged(addresses, t.Addresses)
		case t != nil:
			t.Addresses = merged(t.Addresses, addresses)
		}
	})
}

// withNew returns advertised if it has an item that recorded lacks. A shorter list may
// only be missing a member that is restarting.
func withNew(recorded, advertised []string) []string {
	if len(hostport.Except(advertised, recorded)) > 0 {
		return advertised
	}
	return recorded
}

// merged returns first followed by then, without duplicates, up to
// hostport.Max.
func merged(first, then []string) []string {
	all := slices.Concat(first, hostport.Except(then, first))
	return all[:min(len(all), hostport.Max)]
}

// updatedEndpoints returns a record's new endpoints. The list changes only if a recorded
// endpoint is unresponsive, and gains only endpoints that present the peer's
// certificate. Nodes that report different lists therefore do not make it flap,
// and a peer cannot supply another party's address.
func updatedEndpoints(recorded, advertised []string, responds func(endpoint string) bool) []string {
	fresh := hostport.Except(slices.Compact(slices.Sorted(slices.Values(advertised))), recorded)
	if len(fresh) == 0 {
		return recorded
	}
	up := responsive(recorded, responds)
	if len(up) == len(recorded) {
		return recorded
	}
	fresh = responsive(fresh, responds)
	if len(fresh) == 0 {
		return recorded
	}
	// An unresponsive endpoint that is still advertised may just be restarting.
	restarting := hostport.Except(hostport.Except(recorded, up), hostport.Except(recorded, advertised))
	all := slices.Concat(up, fresh, restarting)
	return all[:min(len(all), hostport.Max)]
}

// responsive probes all endpoints concurrently, and returns those that respond.
func responsive(endpoints []string, responds func(string) bool) []string {
	up := make([]string, len(endpoints))
	var probes sync.WaitGroup
	for i, at := range endpoints {
		probes.Go(func() {
			if responds(at) {
				up[i] = at
			}
		})
	}
	probes.Wait()
	return hostport.Except(up, []string{""})
}
