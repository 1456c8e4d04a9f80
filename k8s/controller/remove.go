package controller

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/wait"
	"causeway/k8s/controller/pool"
	"causeway/lb/routing/publish"
)

// removeTimeout limits each half of Remove.
const removeTimeout = time.Minute

// Remove undoes the work of controllers that no longer run. It deletes every
// row and generated Service. Unless cfg.Pool names a pool that stays in use, it
// also takes back the addresses that a pool assigned. It can be repeated.
func Remove(ctx context.Context, cfg Config) error {
	cfg.Gateway = false
	c, err := connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.store.Close()
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() { c.api.Run(ctx) })
	return errors.Join(c.removeRows(ctx), c.removeServices(ctx))
}

func (c *controller) removeRows(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	removed := false
	election := publish.Config{Holder: c.instance, Log: c.Log}
	err := publish.Lead(ctx, c.store, election, func(ctx context.Context, term *publish.Term) error {
		term.Write(nil)
		err := term.Wait(ctx)
		if err == nil {
			err = forgetPolicies(ctx, c.store)
		}
		removed = err == nil
		if removed {
			cancel()
		}
		return err
	})
	switch status := c.store.Status(); {
	case removed || err != nil:
		return err
	case status.LastError != "":
		return fmt.Errorf("the gateway rows were not deleted: etcd: %s", status.LastError)
	}
	return errors.New(
		"the gateway rows were not deleted, because a controller is still the leader: stop it and try again")
}

// removeServices retries, because a status write may conflict.
func (c *controller) removeServices(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	if err := c.awaitCache(ctx); err != nil {
		return fmt.Errorf("the Services were not cleaned up: %w", err)
	}
	for {
		feed := c.api.Follow()
		feed.Close()
		var failures error
		for _, o := range feed.Take() {
			if s, ok := o.(*corev1.Service); ok && generated(s) {
				failures = errors.Join(failures, c.api.DeleteService(ctx, s))
			} else if ok && c.Pool.Empty() {
				if updated := pool.WithAddresses(s, nil, time.Now()); updated != nil {
					failures = errors.Join(failures, c.api.PatchStatus(ctx, updated))
				}
			}
		}
		if failures == nil {
			return nil
		}
		wait.Sleep(ctx, time.Second)
		if ctx.Err() != nil {
			return fmt.Errorf("the Services were not cleaned up: %w", failures)
		}
	}
}
