package install

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/dev/testenv"
)

func TestStoreKeepsItsMajority(t *testing.T) {
	for name, tc := range map[string]struct {
		members      string // each member's image, or "-" if it is not ready
		image, nodes string
		want         string
	}{
		"an upgrade":                  {"v1 v1 v1", "v2", "a b c", "<nil>"},
		"one with a member away":      {"- v1 v1", "v2", "a b c", "is running without causeway-etcd-0"},
		"of agents alone":             {"- v1 v1", "v1", "a b c", "<nil>"},
		"a failed one is taken back":  {"v0 v0 -", "v0", "a b c", "<nil>"},
		"of a store that never ran":   {"- - -", "v2", "a b c", "<nil>"},
		"the one that is away moves":  {"- v1 v1", "v1", "d b c", "<nil>"},
		"another one moves":           {"- v1 v1", "v1", "a d c", "without causeway-etcd-0 and causeway-etcd-1"},
		"one moves during an upgrade": {"v1 v1 v1", "v2", "a d c", "change nothing else"},
		"two move":                    {"v1 v1 v1", "v1", "a d e", "only one member can move at a time"},
	} {
		has, o := testOptions(), testOptions()
		has.Image, has.StoreNodes = "v1", []string{"a", "b", "c"}
		o.Image, o.StoreNodes = tc.image, strings.Fields(tc.nodes)
		var pods []corev1.Pod
		for i, image := range strings.Fields(tc.members) {
			pod := corev1.Pod{
				ObjectMeta: metav1.ObjectMeta{Name: memberName(i)},
				Spec:       corev1.PodSpec{Containers: []corev1.Container{{Image: image}}},
			}
			if image != "-" {
				pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
			}
			pods = append(pods, pod)
		}
		moved, err := has.movedMember(&o)
		if err == nil {
			err = checkQuorum(has, o, moved, pods)
		}
		if !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%s: %v, want %s", name, err, tc.want)
		}
	}
}

// testMove moves the last member to another node and back.
func testMove(t *testing.T, c *testClient, o Options) {
	o.StoreNodes = append(slices.Clone(o.StoreNodes[:2]), "host4")
	if err := c.CheckCluster(t.Context(), o); err == nil || !strings.Contains(err.Error(), "no node has the label") {
		t.Errorf("to a node that there is not: %v", err)
	}
	for _, step := range []struct {
		dry      bool
		to, node string
	}{{true, "host4", "host3"}, {false, "host4", "host4"}, {false, "host3", "host3"}} {
		o.StoreNodes[2] = step.to
		if err := c.Install(t.Context(), o, Settings{DryRun: step.dry, Report: func(Step) {}}); err != nil {
			t.Fatal(err)
		}
		testenv.Within(t, 2*time.Minute, "the member's claim has a volume on "+step.node, func() bool {
			v, err := c.CoreV1().PersistentVolumes().Get(t.Context(), memberName(2), metav1.GetOptions{})
			return err == nil && v.Status.Phase == corev1.VolumeBound &&
				v.Spec.NodeAffinity.Required.NodeSelectorTerms[0].MatchExpressions[0].Values[0] == step.node
		})
	}
}
