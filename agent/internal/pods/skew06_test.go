package pods

import (
	"maps"
	"testing"
	"time"

	"causeway/identity"
	"causeway/policy"
)

func TestIdentitiesAreAnnouncedBeforeAnUpgradeUsesThem(t *testing.T) {
	n := newCNINode(t)
	n.start(t)
	n.add(t, sandbox(t, "one", "default/shop-1", "uid-1"))
	n.stop()
	before, _ := n.pods.registry.get("default/shop-1")

	waits := 0
	t.Cleanup(func() { afterAnnouncement = time.After })
	afterAnnouncement = func(time.Duration) <-chan time.Time {
		waits++
		if ep, _ := n.pods.registry.get("default/shop-1"); ep.Identity != before.Identity || used(t, n.store) != 2 {
			t.Errorf("the pod has the identity %d, and etcd has %d; want the old one, and both", ep.Identity, used(t, n.store))
		}
		return time.After(0)
	}

	labels := maps.Clone(before.Labels)
	labels[policy.OmittedLabel] = policy.ListOmitted([]string{"job-name"})
	for _, next := range []identity.Labels{labels, before.Labels} {
		n.pods.Relabel("default", "shop-1", next)
		n.pods.relabeler.relabelAll(t.Context())

		if ep, _ := n.pods.registry.get("default/shop-1"); waits != 1 || !maps.Equal(ep.Labels, next) {
			t.Errorf("after %d waits the pod has the labels %s; want one wait, and %s", waits, ep.Labels, next)
		}
		waitUsed(t, n.store, 1)
	}
}
