package etcdkeeper

import (
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/yaml"

	"causeway/k8s/etcdkeeper/plan"
)

func TestNodeFitness(t *testing.T) {
	const unknown = `status: {conditions: [{type: Ready, status: Unknown, lastTransitionTime: "2026-01-01T00:0%d:00Z"}]}`
	now := time.Date(2026, 1, 1, 0, 5, 0, 0, time.UTC)
	tolerant := &corev1.PodSpec{Tolerations: []corev1.Toleration{{Operator: corev1.TolerationOpExists}}}
	for text, want := range map[string][2]plan.Fitness{ // without and with a toleration of all taints
		"spec: {}":                    {plan.Fit, plan.Fit},
		"spec: {unschedulable: true}": {plan.Leaving, plan.Leaving},
		`metadata: {deletionTimestamp: "2026-01-01T00:00:00Z"}`:                       {plan.Leaving, plan.Leaving},
		"spec: {taints: [{key: gpu, effect: NoSchedule}]}":                            {plan.Leaving, plan.Fit},
		"spec: {taints: [{key: karpenter.sh/disrupted, effect: NoSchedule}]}":         {plan.Leaving, plan.Leaving},
		"spec: {taints: [{key: ToBeDeletedByClusterAutoscaler, effect: NoSchedule}]}": {plan.Leaving, plan.Leaving},
		"spec: {taints: [{key: node.kubernetes.io/not-ready, effect: NoExecute}]}":    {plan.Fit, plan.Fit},
		"spec: {taints: [{key: " + taintCandidate + ", effect: PreferNoSchedule}]}":   {plan.Unneeded, plan.Unneeded},
		"metadata: {name: drifted}":                                                   {plan.Outdated, plan.Outdated},
		fmt.Sprintf(unknown, 4):                                                       {plan.Fit, plan.Fit},
		fmt.Sprintf(unknown, 1):                                                       {plan.Leaving, plan.Leaving},
	} {
		n := &corev1.Node{}
		if err := yaml.UnmarshalStrict([]byte(text), n); err != nil {
			t.Fatal(err)
		}
		n.Labels = map[string]string{corev1.LabelOSStable: "linux"}
		a := autoscaling{drifted: map[string]bool{"drifted": true}}
		got := [2]plan.Fitness{describeNode(n, &corev1.PodSpec{}, a, now).Fitness, describeNode(n, tolerant, a, now).Fitness}
		if got != want {
			t.Errorf("%s: %v, want %v", text, got, want)
		}
	}
}

// After the namespace was deleted, only the volumes are left.
func TestLayoutFromVolumes(t *testing.T) {
	c := ClientOf(nil, "system")
	o := &Objects{}
	if o.Used() {
		t.Error("an empty cluster has data")
	}
	slot := plan.Slot{Index: 1, Role: plan.Voter, Volume: "causeway-etcd-1-7", Dir: plan.DataRoot + "/token/x-1-7", Node: "b"}
	size := resource.MustParse("1Gi")
	o.Volumes[1] = []*corev1.PersistentVolume{c.volumeOf(slot, size)}
	s := o.Existing()
	if !o.Used() || len(s.Slots) != 1 || s.Slots[0] != slot || s.Members != 1 || s.Token != "token" || s.Generation != 7 {
		t.Fatalf("the state is %+v", s)
	}
	if n := len(c.provide(o, *s, size)); n != 0 {
		t.Errorf("%d changes to an available volume", n)
	}
	o.Volumes[1][0].Status.Phase = corev1.VolumeReleased
	o.Volumes[1][0].Spec.ClaimRef.UID = "old"
	if len(c.provide(o, *s, size)) != 1 {
		t.Error("a released volume is not freed for the new claim")
	}
}
