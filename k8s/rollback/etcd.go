package rollback

import (
	"path"

	"causeway/k8s/etcdkeeper/plan"
)

var (
	changingEtcd = Loss{
		Feature: "etcd's membership change", Fatal: true, Effect: "nothing would finish the change",
		Fix: "wait until clustermesh status reports no pending, moving or joining member, or restore --etcd-members",
	}
	renumberedEtcd = Loss{
		Feature: "moved etcd", Fatal: true, Effect: "agents would look for the members from " + plan.PodName(0) + " up",
		Fix: "move the member once more with --etcd-nodes, or grow etcd with --etcd-members",
	}
	rebuiltEtcd = Loss{
		Feature: "changed etcd members",
		Effect:  "if etcd has grown or restarted empty, a member that loses its disk could not rejoin",
		Fix:     "take a backup, and upgrade again before you replace a member",
	}
	movedEtcd = Loss{
		Feature: "etcd's new volumes", Fatal: true,
		Effect: "the chart of " + Target + " would create volumes for the members' former directories",
		Fix:    "take a backup, reinstall " + Target + " with the same CA, and restore the backup",
	}
)

// CheckEtcd adds the losses of a layout that should have the given number of members.
// With chart, the volumes will be rendered by Target's Helm chart.
func (all *Losses) CheckEtcd(s plan.State, members int, chart bool) {
	for i, slot := range s.Slots {
		switch name := plan.PodName(slot.Index); {
		case slot.Role != plan.Voter || len(s.Slots) != members || s.Survivor:
			all.Add(changingEtcd, name)
		case slot.Index != i:
			all.Add(renumberedEtcd, name)
		case chart && s.OnNodes && slot.Dir != path.Join(plan.DataRoot, s.Token):
			all.Add(movedEtcd, name)
		}
	}
	// Target expects the cluster ID of a first start with these members. A chart
	// cannot return to another number of members anyway.
	if members > 1 && (s.Epoch > 0 || s.Generation > 0 && !chart) {
		all.Add(rebuiltEtcd, plan.Name)
	}
}
