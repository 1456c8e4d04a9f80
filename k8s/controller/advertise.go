package controller

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/clustermesh/peering/tokens"
	"causeway/k8s/internal/peerings"
	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/lb/routing"
)

// advertiseInterval is how often the addresses are written again, after a failure
// or in case etcd has lost them.
const advertiseInterval = 10 * time.Second

// advertiser is the task that publishes the transit Service's addresses in etcd,
// for tokens and for peers.
type advertiser struct {
	id      routing.ID
	service *corev1.Service
	nodes   map[routing.ID]*corev1.Node
	// latest holds the addresses that run has not taken yet.
	latest chan []string
	last   []string
	sent   bool
}

func newAdvertiser(namespace string) *advertiser {
	return &advertiser{
		id:    routing.ID{Kind: routing.KindService, Namespace: namespace, Name: watch.TransitService},
		nodes: map[routing.ID]*corev1.Node{}, latest: make(chan []string, 1),
	}
}

func (a *advertiser) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	stale := !a.sent
	for id, o := range changed {
		switch node, _ := o.(*corev1.Node); {
		case id == a.id:
			a.service, _ = o.(*corev1.Service)
		case id.Kind != kindNode:
			continue
		case node == nil:
			delete(a.nodes, id)
		default:
			a.nodes[id] = node
		}
		stale = true
	}
	if stale {
		a.offer(peerings.TransitAddresses(a.service, slices.Collect(maps.Values(a.nodes))))
	}
	return nil, func(*objects.Writer) {}
}

func (a *advertiser) offer(addresses []string) {
	if a.sent && slices.Equal(addresses, a.last) {
		return
	}
	select {
	case <-a.latest:
	default:
	}
	a.latest <- addresses
	a.last = addresses
	a.sent = true
}

// run writes the addresses until ctx is done.
func (a *advertiser) run(ctx context.Context, store kvstore.Store, log *slog.Logger) {
	var addresses []string
	var again <-chan time.Time
	for {
		select {
		case addresses = <-a.latest:
			if len(addresses) > 0 {
				log.Info("advertising the transit Service", "addresses", addresses)
			}
		case <-again:
		case <-ctx.Done():
			return
		}
		err := tokens.PublishTransit(ctx, store, addresses)
		if err != nil && ctx.Err() == nil {
			log.Warn("failed to publish the transit addresses; retrying", "error", err)
		}
		again = nil
		if err != nil || len(addresses) > 0 {
			again = time.After(advertiseInterval)
		}
	}
}
