package controller

import (
	"cmp"
	"context"
	"sync"
	"time"

	"causeway/clustermesh/servicestate"
	"causeway/internal/wait"
	"causeway/k8s/controller/internal/dnswatch"
	"causeway/k8s/objects"
	"causeway/kvstore"
	"causeway/lb/routing"
	"causeway/lb/routing/notices"
	"causeway/lb/routing/publish"
	"causeway/lb/routing/served"
)

// reminderInterval is how often the Events of Services without an address are
// repeated, because Kubernetes retains Events for only an hour.
const reminderInterval = 10 * time.Minute

// task derives rows and API writes from objects. It lives for one term.
type task interface {
	// update takes changed objects, with nil for deleted ones. The first call has
	// every object, and returns every row. It queues nothing: the returned
	// function does, after the rows have been queued.
	update(changed map[routing.ID]objects.Object) (rows []routing.Change, write func(*objects.Writer))
}

// lead runs the tasks for one term. Rows go to etcd without delay. Writes to the
// API server wait for them, so a status never reports unstored rows.
func (c *controller) lead(ctx context.Context, term *publish.Term) error {
	if err := c.api.Problem(); err != nil {
		return err
	}
	feed := c.api.Follow()
	writer := c.api.NewWriter()
	defer feed.Close()
	var writing sync.WaitGroup
	defer writing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	writing.Go(func() { writer.Run(ctx, term.Wait) })
	writing.Go(func() { c.withdrawBundle(ctx) })
	for _, renewer := range c.renewers {
		writing.Go(func() { renewer.Run(ctx) })
	}

	// Without a pool, this task only withdraws an earlier pool's addresses.
	addresses := newAddresses(c.Pool)
	advertiser := newAdvertiser(c.Holder.Namespace)
	writing.Go(func() { advertiser.run(ctx, c.store, c.Log) })
	noticed := notices.NewWriter(notices.GatewayObjects)
	writing.Go(func() { noticed.Run(ctx, c.store, c.Log) })
	bundle := c.api.BundleVersion()
	cfg := c.Translation
	cfg.DNSZones = c.DNSZones
	routes := newGateways(cfg, c.Pool, bundle)
	serving := &servedAddresses{addresses: addresses, translator: routes.translator, records: served.Records{}}
	tasks := []task{
		addresses, newTransitEndpoints(c.Holder.Namespace), advertiser, newDNSEndpoints(c.Holder.Namespace), serving, routes,
	}

	var records <-chan kvstore.Batch
	var named *contents
	if c.Gateway {
		tasks = append(tasks, newGatewayEndpoints(!c.Pool.Empty()))
		records = c.watchListed(ctx, served.Prefix, serving.apply)
	} else {
		named = &contents{
			get: c.reader.GetStripped, translator: routes.translator, log: c.Log, known: map[routing.ID]objects.Object{},
		}
		routes.beforeFlush = func() { named.fetch(ctx) }
	}
	nodes := c.watchListed(ctx, nodesPrefix, routes.applyNodes)
	reports := c.watchListed(ctx, routing.ReportsPrefix, routes.applyReports)

	names, err := c.newDNSNames(ctx, routes, term.Apply)
	if err != nil {
		return err
	}

	woken := make(chan struct{}, 1)
	wake := func() { wait.Notify(woken) }
	dns := dnswatch.New(cmp.Or(c.ResolvConf, "/etc/resolv.conf"), wake)
	defer dns.Close()
	hosts := newExternalHosts(ctx, c.ExternalBackendCIDRs, dns)
	exports := newExportedServices(c.Holder.Namespace, c.api.Get, wake)
	states := newServiceStates(c.api.Get, wake)
	stateRecords := c.watchListed(ctx, servicestate.ClusterPrefix, states.apply)
	tasks = append(tasks, names, hosts, exports, states)

	policies := &policyKeeper{store: c.store, definition: c.api.PolicyDefinition, log: c.Log}
	reminder := time.NewTicker(reminderInterval)
	defer reminder.Stop()
	reread := time.NewTicker(contentsInterval)
	defer reread.Stop()
	// Upgraded CRDs need a new translator, and so a new term.
	for bundle == c.api.BundleVersion() {
		changed := feed.Take()
		orphans := len(policies.orphans)
		if err := policies.restore(ctx, changed); err != nil {
			return err
		}
		var rows []routing.Change
		var writes []func(*objects.Writer)
		for _, t := range tasks {
			more, write := t.update(changed)
			rows = append(rows, more...)
			writes = append(writes, write)
		}
		term.Write(rows)
		noticed.Set(routes.translator.Notices())
		for _, write := range writes {
			write(writer)
		}
		if len(policies.orphans) > orphans {
			policies.warn(writer)
		}
		select {
		case <-feed.Ready():
		case batch, open := <-records:
			if !open {
				return nil
			}
			serving.apply(batch)
		case batch, open := <-nodes:
			if !open {
				return nil
			}
			routes.applyNodes(batch)
		case batch, open := <-reports:
			if !open {
				return nil
			}
			routes.applyReports(batch)
		case batch, open := <-stateRecords:
			if !open {
				return nil
			}
			states.apply(batch)
		case <-named.due(reread):
			named.refresh(ctx)
		case <-woken:
			hosts.stale = true
		case <-reminder.C:
			hosts.stale = true
			exports.warn(writer)
			addresses.warn(writer, addresses.allocator.Waiting())
			names.warn(writer)
			policies.warn(writer)
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

// watchListed returns a watch once its existing keys have been applied, which the first statuses need.
func (c *controller) watchListed(ctx context.Context, prefix string, apply func(kvstore.Batch)) <-chan kvstore.Batch {
	batches := c.store.Watch(ctx, prefix)
	for batch := range batches {
		apply(batch)
		if batch.Listed {
			break
		}
	}
	return batches
}
