package install

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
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
			voters[memberName(i)] = pod
			if image != "-" {
				pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
			}
		}
		if err := checkQuorum(has, o, voters); !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%s: %v, want %s", name, err, tc.want)
		}
	}
}

func TestMembersDoNotRestartWhenEtcdGrows(t *testing.T) {
	one := sample.Minimal()
	three := sample.Minimal()
	one.Etcd.Members = 1
	one.Etcd.Nodes = []string{"a"}
	three.Etcd.Nodes = []string{"b", "c", "d"}
	if err := one.CheckChange(&three); err != nil {
		t.Error(err)
	}
	if a, b := podOf(t, one, naming.StoreComponent), podOf(t, three, naming.StoreComponent); !reflect.DeepEqual(a, b) {
		t.Errorf("the pod template changes:\n%v\n%v", a, b)
	}
}

// testMove asks the controller, which does not run here, to move the last member to
// another node and back.
func testMove(t *testing.T, c *testClient, o options.Options) {
	o.Etcd.Nodes = append(slices.Clone(o.Etcd.Nodes[:2]), "host4")
	if err := c.CheckCluster(t.Context(), o); err == nil || !strings.Contains(err.Error(), "no node has the label") {
		t.Errorf("to a node that there is not: %v", err)
	}
	for _, step := range []struct {
		dry      bool
		to, node string
	}{{true, "host4", "host3"}, {false, "host4", "host4"}, {false, "host3", "host3"}} {
		o.Etcd.Nodes[2] = step.to
		if err := c.Install(t.Context(), o, Settings{DryRun: step.dry, Report: func(progress.Step) {}}); err != nil {
			t.Fatal(err)
		}
		spec, err := c.CoreV1().ConfigMaps(o.Namespace).Get(t.Context(), StoreName, metav1.GetOptions{})
		if err != nil || !strings.Contains(spec.Data[etcdkeeper.SpecKey], `"host2","`+step.node+`"]`) {
			t.Errorf("%+v: the controller is asked for %v, %v", step, spec.Data, err)
		}
		// Only the controller may give up a volume, after it has removed the member.
		v, err := c.CoreV1().PersistentVolumes().Get(t.Context(), memberName(2), metav1.GetOptions{})
		if err != nil || v.Status.Phase != corev1.VolumeBound {
			t.Errorf("%+v: the member's volume is %v, %v", step, v.Status, err)
		}
	}
}
