package etcdstore

import (
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// A small cluster gets one etcd member, and the controller makes that three when the cluster has
// grown. A release's values simply omit the number. The CLI stores it with the other options, so
// it must remember that nobody chose it, and must learn of the growth.

// ChoosesMembers reports whether options that are not completed yet fix the number of members.
// has holds the installed options, or is nil.
func ChoosesMembers(o *options.Options, has *options.Options) bool {
	if has == nil || o.Release != "" {
		return o.Etcd.Members != 0 || len(o.Etcd.Nodes) > 0
	}
	return !has.GrowsStore || o.Etcd.Members != has.Etcd.Members || !slices.Equal(o.Etcd.Nodes, has.Etcd.Nodes)
}

// FollowGrowth updates stored options whose number of members is left to the controller. Once
// that has added members, the options describe those, so that no later change removes them.
func FollowGrowth(ctx context.Context, api *kube.Client, stored *corev1.ConfigMap, o *options.Options) {
	o.GrowsStore = stored.Data[options.GrowsKey] != ""
	if !o.GrowsStore {
		return
	}

	// Without the record, the number stays the controller's. A damaged one must not prevent repairs.
	record, _ := Keeper(api, stored.Namespace).Record(ctx)
	if record == nil || record.State.Members <= o.Etcd.Members {
		return
	}

	if len(o.Etcd.Nodes) > 0 {
		var hosts []string
		for _, slot := range record.State.Slots {
			if slot.Node != "" && !slices.Contains(hosts, slot.Node) {
				hosts = append(hosts, slot.Node)
			}
		}
		if len(hosts) != record.State.Members {
			return // A member has no node yet.
		}
		o.Etcd.Nodes = hosts
	}

	o.Etcd.Members = record.State.Members
	o.GrowsStore = false
}
