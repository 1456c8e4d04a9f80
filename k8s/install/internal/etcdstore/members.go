package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/internal/wait"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// This file checks and awaits changes to a running etcd. The controller makes them.

// CheckChange rejects members without nodes, and a change that would stop a
// member needed for quorum.
func CheckChange(ctx context.Context, api *kube.Client, has, o options.Options) error {
	if err := checkNewMembers(ctx, api, has, o); err != nil {
		return err
	}
	store, err := Keeper(api, o.Namespace).Survey(ctx)
	if err != nil {
		return err
	}
	pods := map[string]*corev1.Pod{}
	if s := store.Existing(); s != nil {
		for _, slot := range s.Slots {
			if slot.Role == plan.Voter {
				pods[plan.PodName(slot.Index)] = store.Pods[slot.Index]
			}
		}
	}
	return checkQuorum(has, o, pods)
}

func checkNewMembers(ctx context.Context, api *kube.Client, has, o options.Options) error {
	var added []string
	if o.Release == "" { // A rollback of a release may name nodes that are gone.
		added = slices.DeleteFunc(slices.Clone(o.Etcd.Nodes), func(n string) bool {
			return slices.Contains(has.Etcd.Nodes, n)
		})
	}
	if len(added) == 0 && o.Etcd.Members <= has.Etcd.Members {
		return nil
	}
	nodes, err := kube.List[corev1.Node](ctx, api, "", metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list Nodes: %w", api.Host, err)
	}
	if fit := len(chooseNodes(candidates(&o, nodes), o.Etcd.Members)); o.Etcd.Members > has.Etcd.Members && fit < o.Etcd.Members {
		return tooFewNodes(fit, len(nodes), o.Etcd.Members)
	}
	return checkNodesExist(nodes, options.Options{Etcd: options.Etcd{Nodes: added}})
}

// checkQuorum rejects a restart of the members while one is needed for quorum, because
// Kubernetes replaces the pods without checking the others. voters has nil for a
// member without a pod.
func checkQuorum(has, o options.Options, voters map[string]*corev1.Pod) error {
	var unavailable []string
	restarts := false // whether a ready member restarts; none does in the rollback of a failed upgrade
	for name, pod := range voters {
		if pod == nil || !podstatus.IsReady(pod) {
			unavailable = append(unavailable, name)
		} else if pod.Spec.Containers[0].Image != o.Image {
			restarts = true
		}
	}
	slices.Sort(unavailable)
	has.Image = o.Image
	changes, err := changesPods(has, o)
	if err != nil {
		return err
	}
	restarts = restarts || changes

	left := len(voters) - len(unavailable)
	majority := len(voters)/2 + 1
	switch {
	case !restarts || left != majority || has.Etcd.Members == 1:
	case len(unavailable) > 0:
		return fmt.Errorf("etcd would lose quorum while its members are replaced, "+
			"because it is running without %s: restore that member, or wait until the controller has replaced it; "+
			"%s proceeds anyway", strings.Join(unavailable, " and "), helmvalues.Setting("check", false))
	case left == 2:
		return fmt.Errorf("etcd would lose quorum while its members are replaced, "+
			"because only 2 of %d have joined: wait for the others, as clustermesh status shows; "+
			"%s proceeds anyway", has.Etcd.Members, helmvalues.Setting("check", false))
	}
	return nil
}

// AwaitMembers waits until the controller has added, moved and removed members as the
// options say. The controller must be ready.
func AwaitMembers(ctx context.Context, api *kube.Client, o options.Options, report func(progress.Step)) error {
	const object = "etcd members"
	last := ""
	for {
		stored, err := Keeper(api, o.Namespace).Record(ctx)
		if err != nil && ctx.Err() == nil && !kube.Transient(err) {
			return err
		}
		if stored != nil {
			r := stored.Report
			if (r.Want == o.Etcd.Members || o.GrowsStore) && slices.Equal(r.Listed, o.Etcd.Nodes) && !r.Busy {
				if last != "" {
					report(progress.Step{Object: object, Did: progress.Ready})
				}
				return nil
			}
			if text := strings.Join(slices.Concat(r.Problems, r.Changes), "; "); text != last && text != "" {
				last = text
				report(progress.Step{Object: object, Did: progress.Waiting, Text: text})
			}
		}
		if !wait.Sleep(ctx, rollout.PollInterval) {
			if errors.Is(ctx.Err(), context.Canceled) {
				return ctx.Err()
			}
			return fmt.Errorf("%s: not ready in time (%s): the controller goes on; see clustermesh status",
				object, last)
		}
	}
}

// changesPods reports whether two sets of options give etcd different pods.
func changesPods(a, b options.Options) (bool, error) {
	before, err := chart.StoreStatefulSet(a)
	if err != nil {
		return false, err
	}
	after, err := chart.StoreStatefulSet(b)
	if err != nil {
		return false, err
	}
	return !equality.Semantic.DeepEqual(before.Spec.Template, after.Spec.Template), nil
}
