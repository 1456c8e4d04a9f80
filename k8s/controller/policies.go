package controller

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"

	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/objects"
	"causeway/kvstore"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// policiesPrefix is the etcd prefix of the copies of RoutePolicies.
const policiesPrefix = kvstore.PrivatePrefix + "gateway/policies/"

// policyKeeper keeps enforcing RoutePolicies that were deleted with their CRD, which
// would otherwise open every route that they protect. It stores a copy of each in
// etcd, so that this outlasts the controller. Such an orphan ends when a policy of
// its name is created.
type policyKeeper struct {
	store kvstore.Store
	// definition returns the CRD's UID, or "" if it is absent or being deleted.
	definition func(context.Context) (types.UID, error)
	log        *slog.Logger

	copies  map[routing.ID]policyCopy // nil before the first call of restore
	orphans map[routing.ID]*routepolicy.RoutePolicy
}

// policyCopy is an etcd value under policiesPrefix.
type policyCopy struct {
	// CRD is the UID of the CRD that the policy belongs to.
	CRD    types.UID                `json:"crd"`
	Policy *routepolicy.RoutePolicy `json:"policy"`
}

func policyKey(id routing.ID) string { return policiesPrefix + id.Namespace + "/" + id.Name }

// restore takes the changes of a feed, and puts orphans in place of their
// deletions. The first call must have every object.
func (k *policyKeeper) restore(ctx context.Context, changed map[routing.ID]objects.Object) error {
	if k.copies == nil {
		if err := k.load(ctx, changed); err != nil {
			return err
		}
	}
	var crd *types.UID
	for id, o := range changed {
		policy, _ := o.(*routepolicy.RoutePolicy)
		before, copied := k.copies[id]
		switch {
		case id.Kind != routepolicy.Kind, policy == nil && !copied:
			continue
		case policy != nil && copied && policy.UID == before.Policy.UID && bytes.Equal(policy.Spec, before.Policy.Spec):
			continue
		case crd == nil:
			// A CRD is marked before its objects are deleted, and this comes after that.
			uid, err := k.definition(ctx)
			if err != nil {
				return fmt.Errorf("reading the CRD %s: %w", routepolicy.CRDName, err)
			}
			crd = &uid
		}
		if policy == nil && (*crd == "" || *crd != before.CRD) {
			changed[id] = before.Policy
			k.orphans[id] = before.Policy
			k.log.Warn("a RoutePolicy was deleted with its CRD, and is still enforced", "policy", id.String())
		} else if err := k.save(ctx, id, policy, *crd); err != nil {
			return fmt.Errorf("storing the copy of %s: %w", id, err)
		}
	}
	return nil
}

// load reads the copies, and adds a deletion for each that has no object.
func (k *policyKeeper) load(ctx context.Context, all map[routing.ID]objects.Object) error {
	entries, err := k.store.List(ctx, policiesPrefix)
	if err != nil {
		return fmt.Errorf("reading the copies of RoutePolicies: %w", err)
	}
	k.copies, k.orphans = map[routing.ID]policyCopy{}, map[routing.ID]*routepolicy.RoutePolicy{}
	for _, e := range entries {
		var c policyCopy
		if json.Unmarshal(e.Value, &c) != nil || c.Policy == nil {
			continue
		}
		id := objects.IDOf(c.Policy)
		k.copies[id] = c
		if all[id] == nil {
			all[id] = nil
		}
	}
	return nil
}

// save stores the copy of a policy, or deletes it if policy is nil.
func (k *policyKeeper) save(ctx context.Context, id routing.ID, policy *routepolicy.RoutePolicy, crd types.UID) error {
	delete(k.orphans, id)
	if policy == nil {
		delete(k.copies, id)
		return k.store.Delete(ctx, policyKey(id))
	}
	c := policyCopy{crd, &routepolicy.RoutePolicy{Spec: policy.Spec,
		Namespace: id.Namespace, Name: id.Name, UID: policy.UID, CreationTimestamp: policy.CreationTimestamp}}
	value, err := json.Marshal(c)
	if err != nil {
		return err
	}
	// etcd would reject a larger value for ever, and so stop all updates.
	k.copies[id] = c
	if len(value) > routing.MaxRow {
		return nil
	}
	return k.store.Put(ctx, policyKey(id), value)
}

// warn reports the orphans in Events, since kubectl lists them nowhere else.
func (k *policyKeeper) warn(w *objects.Writer) {
	for _, orphan := range k.orphans {
		w.Warn(orphan, "Orphaned", "This policy was deleted with its CRD, and is still enforced. "+
			"Restore the CRD and apply the policy again. After that, it can be deleted")
	}
}

// forgetPolicies deletes all copies.
func forgetPolicies(ctx context.Context, store kvstore.Store) error {
	entries, err := store.List(ctx, policiesPrefix)
	for _, e := range entries {
		if err == nil {
			err = store.Delete(ctx, e.Key)
		}
	}
	return err
}
