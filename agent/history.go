package agent

import (
	"context"
	"log/slog"
	"path/filepath"
	"time"

	"causeway/agent/internal/gateway/expiry"
	"causeway/agent/internal/history"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/services"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/servicerow"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

// historyPart holds what has changed in the mesh, and tells Kubernetes about failovers.
type historyPart struct {
	noClose
	cfg          Config
	log          *slog.Logger
	clock        wallclock.Clock
	tables       *table.Tables
	balancer     *services.Deriver
	kubernetes   *watch.Source
	store        kvstore.Store
	certificates *expiry.Inventory

	recorder *history.Recorder
}

func (p *historyPart) Start(_ context.Context, r *runner) error {
	cfg := history.Config{
		Tables: p.tables, Self: identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name},
		File: filepath.Join(p.cfg.StateDir, "history.json"), View: p.balancer.View, Now: p.clock.Now, Log: p.log,
		Etcd: p.store.Status, Certificates: p.certificates.List,
	}
	if p.kubernetes != nil {
		cfg.Announce = p.announce
	}
	p.recorder = history.New(cfg)

	r.api.AddToStatus(p.addTroubledServices)
	r.api.AddReadings(func(readings *sections.Readings) error {
		readings.Troubled = p.recorder.Services()
		readings.Failovers = p.recorder.Failovers()
		return nil
	})
	return nil
}

// maxTroubledServices bounds the Services in a status.
const maxTroubledServices = 100

// addTroubledServices adds the Services that are down or have failed over.
func (p *historyPart) addTroubledServices(s *api.Status) {
	all := p.recorder.Services()
	s.Services = all[:min(len(all), maxTroubledServices)]
	s.MoreServices = len(all) - len(s.Services)
}

// announce records a Service's event as a Kubernetes Event.
func (p *historyPart) announce(e api.Event) {
	kind := watch.EventNormal
	reason := servicerow.ReasonMoved
	switch e.Kind {
	case api.EventFailover:
		kind = watch.EventWarning
		reason = servicerow.ReasonFailedOver
	case api.EventFlapping:
		kind = watch.EventWarning
		reason = servicerow.ReasonFlapping
	case api.EventRecovered:
		reason = servicerow.ReasonRecovered
	}

	// Every node's proxy reports for itself, so those of one minute count as one occurrence.
	occurrence := e.At
	if e.ByProxy {
		occurrence = occurrence.Truncate(time.Minute)
	}
	p.kubernetes.Occurrence(lb.ParseName(e.Service), watch.Occurrence{
		Kind: kind, Reason: reason, Message: e.Describe(), At: e.At, ID: occurrence.Format(time.RFC3339Nano),
	})
}

// recordingPart records new events, from the tables and from the proxies.
type recordingPart struct {
	noClose
	channels  *peers.Channels
	history   *history.Recorder
	proxyView *proxy.View
}

func (p *recordingPart) Start(_ context.Context, r *runner) error {
	view := p.proxyView
	proxies := history.Proxies{Report: view.Report, Failing: func() bool { return len(view.Failovers()) > 0 }}

	r.Go(func(ctx context.Context) error {
		if !p.channels.AwaitUsable(ctx, time.Now()) {
			return nil
		}
		return p.history.Run(ctx, proxies)
	})
	return nil
}
