package policies

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/observe/api"
	"causeway/policy"
)

// Lead publishes namespaces and shared policies and updates policy conditions
// until ctx ends. One agent per Kubernetes cluster runs it.
func (p *Policies) Lead(ctx context.Context) error {
	for !p.cfg.Kubernetes.Listed() {
		if !wait.Sleep(ctx, 10*pollInterval) {
			return nil
		}
	}
	var tasks errgroup.Group
	tasks.Go(func() error { p.export(ctx); return nil })
	tasks.Go(func() error { p.syncConditions(ctx); return nil })
	return tasks.Wait()
}

// export publishes the documents that other clusters need to etcd: namespace
// labels and shared policies.
func (p *Policies) export(ctx context.Context) {
	t := p.cfg.Tables
	prefix := policy.ExportPrefix(p.cfg.Node.Cluster)
	watch := p.cfg.Store.Watch(ctx, prefix)
	stored := map[string][]byte{}
	var changed <-chan struct{}
	var retry <-chan time.Time
	for {
		select {
		case b, ok := <-watch:
			if !ok {
				return
			}
			for _, e := range b.Events {
				stored[e.Key] = e.Value
				if e.Kind == kvstore.EventDelete {
					delete(stored, e.Key)
				}
			}
		case <-changed:
		case <-retry:
		}
		v := p.cfg.view()
		_, changed = t.Documents.AllWatch(v.read)
		if err := batch.Commit(ctx, p.cfg.Store, exportOps(v, prefix, stored)); err != nil {
			p.cfg.Log.Debug("failed to publish namespaces and shared policies; will retry", "error", err)
			retry = time.After(time.Second)
		}
	}
}

func exportOps(v view, prefix string, stored map[string][]byte) (ops []kvstore.Op) {
	stale := maps.Clone(stored)
	put := func(d *policy.Document) {
		key := prefix + d.Path()
		value := d.Encode()
		delete(stale, key)
		if !bytes.Equal(stored[key], value) && len(value) <= batch.MaxBytes {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: value})
		}
	}
	var local []string
	for d := range withPrefix(v, v.Documents, v.cluster+"/") {
		if d.Local {
			local = append(local, d.Name)
		} else if d.Exported() {
			put(d)
		}
	}
	if len(local) > 0 {
		put(policy.LocalNamespaces(v.cluster, local))
	}
	for key := range stale {
		ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
	}
	return ops
}

// Conditions are updated soon after a change, and then with exponential backoff.
const minConditionsInterval, maxConditionsInterval = 250 * time.Millisecond, 10 * time.Second

// syncConditions writes each policy's status conditions, until ctx is done.
func (p *Policies) syncConditions(ctx context.Context) {
	pauses := wait.NewBackoff(minConditionsInterval, maxConditionsInterval)
	for wait.Sleep(ctx, minConditionsInterval) {
		now := p.applied.Load()
		all, keysKnown := p.listWithKeys(ctx, now)
		p.addShares(ctx, now, all)
		for _, one := range all {
			if one.NeedsKeys && !keysKnown {
				one.AwaitsKey = "etcd is unavailable, so the nodes' reports cannot be read"
			}
			conditions := conditionsOf(one)
			if now.mode.Suspends(one.Ref) {
				conditions[0].Message += "; it is not enforced, because the policy mode is " + now.mode.String()
			}
			if err := p.cfg.Kubernetes.Tell(ctx, one.Ref, conditions); err != nil {
				p.cfg.Log.Debug("failed to write a policy's status; will retry", "policy", one.Ref, "error", err)
			}
		}
		select {
		case <-now.replaced:
			pauses.Reset()
		case <-time.After(pauses.NextBackOff()):
		case <-ctx.Done():
		}
	}
}

func conditionsOf(p api.Policy) []watch.Condition {
	valid := watch.Condition{
		Type: "Valid", True: true, Reason: "Accepted", Message: cmp.Or(p.Warning, "the policy is fully supported"),
		Warn: p.Warning != "",
	}
	if p.Refused != "" {
		valid = watch.Condition{Type: "Valid", Reason: "Refused", Message: p.Refused, Warn: true}
	}
	all := []watch.Condition{valid}
	if p.NeedsKeys {
		all = append(all, keysCondition(p))
	}
	for _, s := range p.Shared {
		all = append(all, watch.Condition{
			Type: watch.SharedCondition + s.Cluster, True: s.State == api.ShareInForce, Reason: s.State,
			Message: "in " + s.Cluster + ": " + cmp.Or(s.Why, "enforced on all nodes"),
			Warn:    s.State == api.ShareNotAccepted || s.State == api.ShareFailed,
		})
	}
	return all
}
