package newnodes

import (
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/boot"
)

func TestDecide(t *testing.T) {
	// A step is a Node's state at some age. changed is its age when its readiness last changed.
	type step struct {
		age, changed time.Duration
		ready, alone bool
		deselected   bool
		// joined is true if the Node is younger than the agents' DaemonSet.
		joined bool
		// forbidden is true if agents may not remove the taint.
		forbidden bool
		taints    []corev1.Taint
		agent     agentState
		want      action
	}
	ours := []corev1.Taint{Taint}
	pools := []corev1.Taint{{Key: boot.TaintNotReadyAutoscaler, Value: "true", Effect: corev1.TaintEffectNoSchedule}}
	notReady := []corev1.Taint{{Key: corev1.TaintNodeNotReady, Effect: corev1.TaintEffectNoSchedule}}

	for name, steps := range map[string][]step{
		"a new node is tainted once": {
			{want: add}, {agent: agentPending, taints: ours}, {agent: agentPending},
		},
		"it is ready, but takes no pods yet":     {{ready: true, taints: notReady, agent: agentPending, want: add}},
		"it has never been ready":                {{age: time.Hour, agent: agentPending, want: add}},
		"it takes pods, and then reboots":        {{ready: true, agent: agentPending}, {agent: agentPending}},
		"a new replica finds a reboot":           {{age: time.Hour, changed: time.Hour, agent: agentPending}},
		"its agent has run":                      {{agent: agentExited}, {agent: agentPending}},
		"it is not selected":                     {{deselected: true}},
		"it opened before the controller saw it": {{joined: true, ready: true, age: time.Minute, want: add}},
		"it is selected after it has opened":     {{joined: true, ready: true, deselected: true}, {joined: true, ready: true, want: add}},
		"it opened long ago":                     {{joined: true, ready: true, age: time.Hour}},
		"it was open before the installation":    {{ready: true}},
		"its agent's pod is never created": {
			{taints: ours}, {age: 4 * time.Minute, taints: ours}, {age: 6 * time.Minute, taints: ours, want: remove},
		},
		"its agent cannot join the chain": {{taints: ours, agent: agentReady}, {age: time.Hour, taints: ours, agent: agentReady}},
		"its agent may not remove the taint": {
			{forbidden: true, want: add}, {forbidden: true, taints: ours, agent: agentRunning},
			{forbidden: true, age: time.Minute, taints: ours, agent: agentReady},
			{forbidden: true, age: 70 * time.Second, taints: ours, agent: agentReady, want: release},
		},
		"its agent may not, and waits for etcd": {
			{forbidden: true, taints: ours, agent: agentRunning},
			{forbidden: true, age: 3 * time.Minute, taints: ours, agent: agentRunning, want: release},
		},
		"its agent may not, and fails": {
			{forbidden: true, taints: ours, agent: agentRunning}, {forbidden: true, age: time.Minute, taints: ours, agent: agentExited},
			{forbidden: true, age: time.Hour, taints: ours, agent: agentRunning},
		},
		"its pool has a taint":           {{taints: pools, agent: agentPending}, {taints: pools}, {age: time.Hour, taints: pools}},
		"its agent fails":                {{age: time.Hour, ready: true, taints: ours, agent: agentExited}},
		"the agents no longer select it": {{deselected: true, taints: ours}, {deselected: true, age: time.Minute, taints: ours, want: remove}},
		"its agent's pod is replaced": {
			{taints: ours}, {taints: ours, agent: agentPending}, {age: time.Minute, taints: ours},
		},
		"no node becomes ready": {
			{alone: true, agent: agentPending, want: add},
			{alone: true, age: time.Minute, taints: ours, agent: agentPending},
			{alone: true, age: 3 * time.Minute, taints: ours, agent: agentPending, want: remove},
		},
		"the primary plugin does not tolerate the taint": {
			{agent: agentPreparing, want: add}, {taints: ours, agent: agentPreparing},
			{age: 4 * time.Minute, taints: ours, agent: agentPreparing},
			{age: 6 * time.Minute, taints: ours, agent: agentPreparing, want: remove},
		},
		"its agent's image is slow": {{taints: ours, agent: agentPending}, {age: time.Hour, taints: ours, agent: agentPreparing}},
		"its agent cannot start, and it reboots": {
			{ready: true, taints: ours, agent: agentPreparing}, {age: time.Minute, taints: ours, agent: agentPreparing},
			{age: time.Hour, taints: ours, agent: agentPreparing},
		},
		"a new replica finds no node ready": {{alone: true, age: 3 * time.Minute, agent: agentPending}},
	} {
		var h history
		created := time.Unix(1e9, 0)
		for i, s := range steps {
			ready := corev1.NodeCondition{Type: corev1.NodeReady, LastTransitionTime: metav1.NewTime(created.Add(s.changed))}
			if s.ready {
				ready.Status = corev1.ConditionTrue
			}
			node := &corev1.Node{
				CreationTimestamp: metav1.NewTime(created),
				Spec:              corev1.NodeSpec{Taints: s.taints}, Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{ready}},
			}
			c := cluster{agents: &appsv1.DaemonSet{}, agentsUntaint: !s.forbidden, anyReady: !s.alone}
			c.agents.Spec.Template.Spec.Tolerations = []corev1.Toleration{{Operator: corev1.TolerationOpExists}}
			if s.deselected {
				c.agents.Spec.Template.Spec.NodeSelector = map[string]string{"agent": "yes"}
			}
			if !s.joined {
				c.agents.CreationTimestamp = metav1.NewTime(created.Add(time.Second))
			}

			if got := h.decide(node, s.agent, c, created.Add(s.age)); got != s.want {
				t.Errorf("%s, step %d: got %d, want %d", name, i, got, s.want)
			}
		}
	}
}
