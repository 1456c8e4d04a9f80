package etcdstore

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/sample"
)

func TestStoreKeepsItsMajority(t *testing.T) {
	for name, tc := range map[string]struct {
		members string // each voter's image, or "-" if it is not ready
		image   string
		wanted  int
		want    string
	}{
		"an upgrade":                   {"v1 v1 v1", "v2", 3, "<nil>"},
		"one with a member away":       {"- v1 v1", "v2", 3, "is running without causeway-etcd-0"},
		"of agents alone":              {"- v1 v1", "v1", 3, "<nil>"},
		"a failed one is taken back":   {"v0 v0 -", "v0", 3, "<nil>"},
		"of a store that never ran":    {"- - -", "v2", 3, "<nil>"},
		"growth with a member away":    {"- v1 v1", "v1", 5, "<nil>"},
		"an upgrade while one moves":   {"v1 v1", "v2", 3, "only 2 of 3 have joined"},
		"five tolerate one more":       {"- v1 v1 v1 v1", "v2", 5, "<nil>"},
		"but not with two of them out": {"- v1 - v1 v1", "v2", 5, "without causeway-etcd-0 and causeway-etcd-2"},
	} {
		has := sample.Minimal()
		o := sample.Minimal()
		has.Image = "v1"
		o.Image = tc.image
		o.Etcd.Members = tc.wanted
		voters := map[string]*corev1.Pod{}
		for i, image := range strings.Fields(tc.members) {
			pod := &corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{{Image: image}}}}
			voters[plan.PodName(i)] = pod
			if image != "-" {
				pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
			}
		}
		if err := checkQuorum(has, o, voters); !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%s: %v, want %s", name, err, tc.want)
		}
	}
}
