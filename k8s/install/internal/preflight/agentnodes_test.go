package preflight

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/options"
)

func TestAgentsStayOnTheirNodes(t *testing.T) {
	nodes := []corev1.Node{
		{Name: "a", Labels: map[string]string{"pool": "a", "mesh": "yes"}},
		{
			Name: "b", Labels: map[string]string{"mesh": "yes"},
			Spec: corev1.NodeSpec{Taints: []corev1.Taint{{Key: "gpu", Effect: corev1.TaintEffectNoSchedule}}},
		},
	}
	poolA := options.Workload{NodeSelector: map[string]string{"pool": "a"}}
	tolerating := func(key string) options.Workload {
		return options.Workload{Tolerations: []corev1.Toleration{{Key: key, Operator: corev1.TolerationOpExists}}}
	}
	for name, tc := range map[string]struct {
		has, wanted options.Workload
		rejected    bool
	}{
		"narrower selector": {wanted: poolA, rejected: true},
		"wider selector":    {has: poolA},
		"same nodes":        {wanted: options.Workload{NodeSelector: map[string]string{"mesh": "yes"}}},
		"untolerated taint": {wanted: tolerating("spot"), rejected: true},
		"tolerated taint":   {wanted: tolerating("gpu")},
	} {
		err := checkAgentsStay(nodes, tc.has, tc.wanted)
		if (err != nil) != tc.rejected || (err != nil && !strings.Contains(err.Error(), "from node b ")) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
