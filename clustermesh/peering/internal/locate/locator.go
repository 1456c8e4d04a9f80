// Package locate keeps the endpoints in peer records current. A cluster outlives its nodes:
// one node pool upgrade replaces every address that its peers recorded when they
// connected. Peers therefore query its endpoints, at any of its nodes that they know.
package locate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/hedge"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// Locator updates the endpoints in peer records.
type Locator struct {
	*process.Env
	Records *peerstore.Store
	Client  *peerclient.Client
	Network *peernet.Network
}

// Relocate announces this cluster's addresses in own, and tries hints first.
func (l *Locator) Relocate(ctx context.Context, name string, own *rpc.LocateRequest, hints []string) error {
	p, found, err := l.Records.Get(ctx, name)
	if err != nil || !found || p.State != records.Connected {
		return err
	}
	target := p.Peer
	target.Endpoints = slices.Concat(hints, p.Endpoints)
	advertised, err := l.locate(ctx, target, own)
	if err != nil {
		if p.Transit != nil && rpc.CodeOf(err) == codes.OK { // no response at all
			err = errors.Join(err, l.locateThroughPeers(ctx, p.Peer))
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
		l.updateTransit(ctx, &p.Peer, advertised)
	} else if err := l.updateEndpoints(ctx, &p.Peer, advertised); err != nil {
		return err
	}
	if string(records.EncodePeer(p.Peer)) == before {
		return nil
	}
	if err := l.Records.Swap(ctx, p); errors.Is(err, kvstore.ErrConflict) {
		return nil
	} else if err != nil {
		return err
	}
	l.Log.Info("a peer's endpoints changed",
		"peer", name, "store", p.StoreEndpoints, "api", p.Endpoints, "transit", advertised.GetTransit())
	return nil
}

// Timeout leaves a relocation time for its probes, or for asking other peers.
const Timeout = 6 * time.Second

func (l *Locator) locate(
	ctx context.Context, p records.Peer, req *rpc.LocateRequest,
) (advertised *rpc.LocateResponse, err error) {
	trips := rtt.Request
	if len(req.GetTransit()) > 0 {
		trips *= 2 // the peer calls back to confirm new addresses
	}
	ctx, cancel := l.Network.WithTimeout(ctx, p.Name(), Timeout, trips)
	defer cancel()
	err = l.Client.Call(ctx, p, func(link *rpc.Link) (err error) {
		advertised, err = link.Locate(ctx, req)
		return err
	})
	return advertised, err
}

// updateEndpoints updates a record whose endpoints are dialed from here.
func (l *Locator) updateEndpoints(ctx context.Context, p *records.Peer, advertised *rpc.LocateResponse) error {
	pin, err := peerclient.PinOf(*p)
	if err != nil {
		return err
	}
	// Probe in parallel: four rounds, each with a dead node, would outlast ctx.
	var store []string
	prober := l.Network.ProberOf(p.Name())
	var probes sync.WaitGroup
	probes.Go(func() {
		store = updatedEndpoints(p.StoreEndpoints, advertised.GetStoreEndpoints(), func(at string) bool {
			return prober.ProbeStore(ctx, preflight.Side{
				Info: p.Cluster, AuthorityPEM: []byte(p.Authority), Store: []string{at}, StoreNames: p.StoreNames,
			}, peercheck.Discard) == nil
		})
	})
	api := updatedEndpoints(p.Endpoints, advertised.GetEndpoints(), func(at string) bool {
		conn, err := prober.Probe(at, pin.TLS(at, l.Now), peercheck.Discard).Open(ctx)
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

// updateTransit updates a transit peer's record. Its etcd and API endpoints are only
// preferences for its own transit nodes, and need no probes.
func (l *Locator) updateTransit(ctx context.Context, p *records.Peer, advertised *rpc.LocateResponse) {
	p.StoreEndpoints = withNew(p.StoreEndpoints, advertised.GetStoreEndpoints())
	// Each agent lists different nodes.
	if len(hostport.Except(p.Endpoints, advertised.GetEndpoints())) == len(p.Endpoints) {
		p.Endpoints = advertised.GetEndpoints()
	}
	// A new load balancer may not work yet, so keep old addresses while they
	// respond.
	stillUp := responsive(hostport.Except(p.Transit.Addresses, advertised.GetTransit()), func(at string) bool {
		return l.Network.ProberOf(p.Name()).ProbeTransit(ctx, []string{at}, peercheck.Discard) == nil
	})
	now := hostport.Merged(advertised.GetTransit(), stillUp)
	if len(hostport.Except(now, p.Transit.Addresses))+len(hostport.Except(p.Transit.Addresses, now)) > 0 {
		p.Transit.Addresses = now
	}
}

// locateThroughPeers learns the transit addresses of an unreachable peer from the other
// peers. A wrong address costs only a failed handshake.
func (l *Locator) locateThroughPeers(ctx context.Context, lost records.Peer) error {
	peers, err := l.Records.List(ctx)
	if err != nil {
		return err
	}
	peers = slices.DeleteFunc(peers, func(p records.Peer) bool { return !records.MayIntroduce(p, lost) })
	advertised, ok := hedge.First(ctx, peers, func(ctx context.Context, p records.Peer) ([]string, bool) {
		advertised, _ := l.locate(ctx, p, &rpc.LocateRequest{Cluster: lost.Name()})
		fresh := hostport.Except(advertised.GetTransit(), lost.Transit.Addresses)
		return fresh[:min(len(fresh), 2)], hostport.CheckList(fresh) == nil
	}, nil)
	if !ok {
		return nil
	}
	return l.AddTransit(ctx, lost, advertised[len(advertised)-1], false)
}

// AddTransit adds addresses to a transit peer's record. If there is no room, they
// replace the last ones only if they are preferred.
func (l *Locator) AddTransit(ctx context.Context, p records.Peer, addresses []string, preferred bool) error {
	l.Log.Info("adding transit addresses of a peer", "peer", p.Name(), "transit", addresses)
	return l.Records.Update(ctx, p, func(p *records.Peer) {
		switch t := p.Transit; {
		case t != nil && preferred:
			t.Addresses = hostport.Merged(addresses, t.Addresses)
		case t != nil:
			t.Addresses = hostport.Merged(t.Addresses, addresses)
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
