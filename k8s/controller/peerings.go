package controller

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/api/meta"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/declaration"
	"causeway/internal/wait"
	"causeway/k8s/internal/peerings"
	"causeway/kvstore"
	"causeway/lb/routing/notices"
	"causeway/lb/routing/publish"
)

const (
	// peeringsLeaderKey elects the replica that reconciles Peerings. Every replica
	// answers peers.
	peeringsLeaderKey = kvstore.PrivatePrefix + "peerings-leader"
	peeringsLeaderTTL = 10 * time.Second
	peeringsInterval  = 2 * time.Second
	// After emptyRounds without a Peering, only one in that many runs. Such a round
	// can only clean up after deleted ones.
	emptyRounds = 5
	// introductionsInterval is how often an introducer is asked for its peers.
	introductionsInterval = 10 * time.Second
	// uncheckedAfter is when any replica marks a status as unchecked. It exceeds the
	// interval of a leader's heartbeat plus its longest round.
	uncheckedAfter = 4 * time.Minute
	// farewellDelay lets replicas that stop together withdraw their announcements.
	farewellDelay = 500 * time.Millisecond
	// farewellTimeout limits each request of a replica that is stopping.
	farewellTimeout = 2 * time.Second
)

// startPeerings reconciles Peering resources. Call it before the holder runs.
func (c *controller) startPeerings(ctx context.Context, tasks *errgroup.Group) error {
	client, err := peerings.NewClient(c.rest, c.Holder.Namespace, c.Log)
	if err != nil {
		return err
	}
	c.holder.Peering.Declarations, client.Introductions = client, peering.Introductions{Holder: c.holder.Peering}
	tasks.Go(func() error { client.Run(ctx); return nil })
	tasks.Go(func() error {
		for ; ctx.Err() == nil; wait.Sleep(ctx, peeringsInterval) {
			if publish.AwaitVacancy(ctx, c.store, peeringsLeaderKey) != nil {
				continue
			}
			// The store logs its own outages.
			if held, err := c.store.Hold(ctx, peeringsLeaderKey, []byte(c.instance), peeringsLeaderTTL); err == nil {
				c.leadPeerings(ctx, client, held)
			}
		}
		c.leavePeerings(ctx, client)
		return nil
	})
	tasks.Go(func() error {
		for wait.Sleep(ctx, uncheckedAfter/8) {
			c.markUnchecked(ctx, client, uncheckedAfter,
				"no controller has checked the connection for minutes: see clustermesh status and the controller's log")
		}
		return nil
	})
	return nil
}

// leavePeerings keeps Peerings from staying Ready after the last replica has stopped.
func (c *controller) leavePeerings(ctx context.Context, client *peerings.Client) {
	if len(client.Names()) == 0 {
		return
	}
	ctx = context.WithoutCancel(ctx)
	wait.Sleep(ctx, farewellDelay)
	lookup, cancel := context.WithTimeout(ctx, farewellTimeout)
	defer cancel()
	// Without etcd, no other replica can lead either.
	if others, _ := c.holder.Peering.HasReplicas(lookup); others {
		return
	}
	ctx, cancel = context.WithTimeout(ctx, farewellTimeout)
	defer cancel()
	c.markUnchecked(ctx, client, 0, "Causeway's controller has stopped or was uninstalled, "+
		"so the connection is not checked: see clustermesh status")
}

func (c *controller) markUnchecked(ctx context.Context, client *peerings.Client, minAge time.Duration, why string) {
	if err := client.MarkUnchecked(ctx, minAge, why); err != nil {
		c.Log.Warn("failed to mark the status of a Peering as unchecked", "error", err)
	}
}

func (c *controller) leadPeerings(ctx context.Context, client *peerings.Client, held *kvstore.Held) {
	ctx, cancel := context.WithCancel(ctx)
	var rounds sync.WaitGroup
	noticed := notices.NewWriter(notices.Peerings)
	rounds.Go(func() { noticed.Run(ctx, c.store, c.Log) })
	rounds.Go(func() {
		reconciler := peering.NewReconciler(c.holder.Peering)
		for empty := 0; ctx.Err() == nil; wait.Sleep(ctx, peeringsInterval) {
			empty++
			if len(client.Names()) > 0 {
				empty = 0
			}
			if empty < emptyRounds || empty%emptyRounds == 0 {
				c.reconcilePeerings(ctx, client, reconciler)
				noticed.Set(client.Frozen())
			}
		}
	})
	rounds.Go(func() {
		for ; ctx.Err() == nil; wait.Sleep(ctx, introductionsInterval) {
			client.FollowIntroducers(ctx)
		}
	})
	select {
	case <-held.Lost:
	case <-ctx.Done():
	}
	cancel()
	rounds.Wait()
	release, stop := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer stop()
	_ = held.Release(release) // Otherwise the lease expires.
}

// reconcilePeerings runs one round. A connect can take a minute, so deleting or
// recreating a Peering ends the round early.
func (c *controller) reconcilePeerings(ctx context.Context, client *peerings.Client, reconciler *peering.Reconciler) {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	objects := map[string]*peerings.Peering{}
	invalid := map[string]*declaration.Standing{}
	var all []declaration.Declaration
	for _, name := range client.Names() {
		if p := client.Get(name); p != nil {
			d := client.Declaration(ctx, p)
			objects[name], invalid[name], all = p, d.Check(c.Holder.Cluster), append(all, d)
		}
	}
	watching.Go(func() {
		gone := func(d declaration.Declaration) bool {
			p := client.Get(d.Peer)
			return p == nil || string(p.UID) != d.UID
		}
		for ctx.Err() == nil && !slices.ContainsFunc(all, gone) {
			wait.Sleep(ctx, time.Second)
		}
		cancel()
	})
	reconciler.Reconcile(ctx, all, func(peer string, s declaration.Standing) {
		if ctx.Err() != nil {
			return // The standing is about the cancellation.
		}
		p := objects[peer]
		if was := meta.FindStatusCondition(p.Status.Conditions, peerings.Ready); was == nil || was.Reason != s.Reason {
			c.Log.Info("a Peering changed its status", "cluster", peer, "reason", s.Reason, "message", s.Message)
		}
		if err := client.SetStatus(ctx, p, p.StatusFor(s, invalid[peer])); err != nil && ctx.Err() == nil {
			c.Log.Warn("the status of a Peering is outdated; retrying", "error", err)
		}
	})
}
