package install

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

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
		v, err := c.CoreV1().PersistentVolumes().Get(t.Context(), plan.PodName(2), metav1.GetOptions{})
		if err != nil || v.Status.Phase != corev1.VolumeBound {
			t.Errorf("%+v: the member's volume is %v, %v", step, v.Status, err)
		}
	}
}
