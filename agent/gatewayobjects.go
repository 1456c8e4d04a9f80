package agent

import (
	"context"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"causeway/agent/internal/gateway/expiry"
	gatewayobjects "causeway/agent/internal/gateway/objects"
	gatewaypath "causeway/agent/internal/gateway/path"
	gatewayrows "causeway/agent/internal/gateway/rows"
	gatewayview "causeway/agent/internal/gateway/view"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/kvstore"
)

// peerSyncWait is how long a new agent waits for its peers' Services before it
// may translate gateway objects. A peer that is down must not block changes.
const peerSyncWait = 10 * time.Second

// gatewayObjectsPart stores and translates the objects of "clustermesh gateway
// apply".
type gatewayObjectsPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	clock    wallclock.Clock
	tables   *table.Tables
	store    kvstore.Store
	channels *peers.Channels

	objects *gatewayobjects.Objects
	started time.Time
}

func (p *gatewayObjectsPart) Start(_ context.Context, r *runner) error {
	p.started = time.Now()
	objects := gatewayobjects.New(gatewayobjects.Config{
		Tables: p.tables, Store: p.store, Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name,
		Chained: p.cfg.Cluster.Chained, Kubernetes: p.cfg.Kubernetes.Enabled(), Log: p.log,
		DNSZones: p.cfg.GlobalDNS.Zones, Ready: p.ready,
		File: filepath.Join(p.cfg.StateDir, "gateway-objects.json"), Now: p.clock.Now,
	})
	p.objects = objects
	r.Go(objects.Run)
	return nil
}

// ready reports whether enough Services are known to translate the objects. It must not
// wait for their frontends: a node without saved rows derives none until the translation.
func (p *gatewayObjectsPart) ready() bool {
	return p.knowsServices() && (p.channels.PeersApplied() || time.Since(p.started) > peerSyncWait)
}

func (p *gatewayObjectsPart) problems() problem.List {
	return slices.Concat(p.objects.Losses(), p.untranslated())
}

// untranslated reports objects that wait for the Services, while the kernel may still serve those.
func (p *gatewayObjectsPart) untranslated() problem.List {
	if !p.objects.InUse() || p.knowsServices() || !p.store.Status().Connected || time.Since(p.started) < peerSyncWait {
		return nil
	}
	return problem.List{problem.New(problem.Gateway,
		"this node does not know its cluster's Services yet, so new routes and access controls do "+
			"not apply here").
		Fix("if etcd has lost the Services, apply them again")}
}

// knowsServices reports whether the tables have the cluster's Services. After a loss of
// etcd, the last known ones do: it counts as synced only half a minute later.
func (p *gatewayObjectsPart) knowsServices() bool {
	own := p.channels.Own()
	return p.channels.IsApplied(own.ID) && own.Follower.State().Standing().IsListed()
}

// bundleEtcdTimeout keeps an unavailable etcd from delaying a support bundle.
const bundleEtcdTimeout = 2 * time.Second

// gatewayAPIPart serves the commands of "clustermesh gateway".
type gatewayAPIPart struct {
	noClose
	cfg            Config
	tables         *table.Tables
	gatewayObjects *gatewayobjects.Objects
	gatewayRows    *gatewayrows.Rows
	gatewayPath    *gatewaypath.Path
	policies       *policies.Policies
	gatewayOutage  func() string
	certificates   *expiry.Inventory
}

func (p *gatewayAPIPart) Start(_ context.Context, r *runner) error {
	objects := p.gatewayObjects
	view := gatewayview.View{
		Tables: p.tables, Listed: p.gatewayRows.Usable, Announcements: p.gatewayPath.Announcements,
		Problems: objects.Problems, Leaf: p.gatewayRows.Certificates().Leaf, Outage: p.gatewayOutage,
		ExplainPolicy: p.policies.Explain, ExplainClient: p.policies.ExplainGatewayClient,
		Self: identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name}, Certificates: p.certificates.List,
	}

	r.api.AddRoutes(func(mux *http.ServeMux) { objects.Handle(mux, p.certificates.List) })
	r.api.AddRoutes(view.Handle)
	r.api.AddToBundle(func(ctx context.Context, b *sections.Bundle) {
		ctx, cancel := context.WithTimeout(ctx, bundleEtcdTimeout)
		defer cancel()
		b.AddJSON("gateways", view.List(ctx), nil)
	})
	return nil
}
